//! A path on each line.

use super::{Line, List, Text, is_summary, table::DELIMITERS};
use crate::{
    cli::print::text_of_cell,
    commands::repo::import::row::{Column, Row},
};

pub(super) fn row((number, text): Line) -> Row {
    Row::of_path(number, text_of_cell(text.trim().to_owned()))
}

/// Reads a list that has no other format. Refuses lines that are probably no paths.
pub(super) fn read(text: &mut Text, list: &mut List) -> Result<(), String> {
    let mut content = list.content(text.lines()?, None)?;
    let all = content.len();
    let mut with_spaces = 0;
    for line in content.values()? {
        with_spaces += usize::from(row(line?).path.contains(' '));
    }

    for (position, line) in content.values()?.enumerate() {
        let row = row(line?);
        let Row { line, path, .. } = &row;
        let (is_first, is_last) = (position == 0, position + 1 == all);
        let is_header = is_first && path.contains(' ') && path.split(' ').all(|word| Column::known(word).is_some());
        let doubt = if path.contains(DELIMITERS) || path.contains("  ") || is_header {
            "a row of a table: add a first line with the names of the columns, such as path,replicas,primary"
        } else if path.starts_with(['"', '\'']) && path.ends_with(['"', '\'']) {
            "a path in quotes: remove them"
        } else if path.contains(" #") {
            "a path with a comment: remove the comment"
        } else if is_summary(path, is_last) || (is_first || is_last) && path.contains(' ') && with_spaces * 2 < all {
            "a title or a footer: remove it"
        } else {
            list.rows.push(&row)?;
            continue;
        };
        return Err(format!("line {line}: {path:?} looks like {doubt}, or use --format lines if each line is a path"));
    }
    Ok(())
}
