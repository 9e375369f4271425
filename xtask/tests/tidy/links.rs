//! Checks links between Markdown pages: the file and the heading must exist.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Adds all pages below a directory, except those of builds and tools.
pub(crate) fn find_pages(directory: &Path, pages: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.ends_with(".md") {
            pages.push(entry.path());
        } else if entry.file_type().unwrap().is_dir()
            && !name.starts_with('.')
            && !["target", "build"].contains(&name.as_str())
        {
            find_pages(&entry.path(), pages);
        }
    }
}

/// GitHub's anchor for a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase().replace(' ', "-");
    kept.chars().filter(|c| c.is_alphanumeric() || ['-', '_'].contains(c)).collect()
}

/// The lines of a page outside of code blocks.
fn prose(page: &str) -> impl Iterator<Item = &str> {
    let mut code = false;
    page.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        !code && !fence
    })
}

/// All broken links of the page at `path`.
pub(crate) fn broken(path: &Path) -> Vec<String> {
    let page = fs::read_to_string(path).unwrap();
    let targets = prose(&page).flat_map(|line| line.split("](").skip(1).filter_map(|rest| rest.split(')').next()));
    let leads_nowhere = |target: &&str| {
        let (file, heading) = target.split_once('#').unwrap_or((target, ""));
        let file = if file.is_empty() { path.to_owned() } else { path.with_file_name(file) };
        if heading.is_empty() {
            return !file.exists();
        }
        let there = fs::read_to_string(&file).unwrap_or_default();
        let headings = prose(&there).filter(|line| line.starts_with('#'));
        let anchors: BTreeSet<String> = headings.map(|line| anchor(line.trim_start_matches('#'))).collect();
        !anchors.contains(heading)
    };
    let local = targets.filter(|target| !target.contains("://"));
    local.filter(leads_nowhere).map(|target| format!("{}: {target}", path.display())).collect()
}
