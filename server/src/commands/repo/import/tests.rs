use super::{
    list::{self, Format},
    placement::{Defaults, place},
};

/// Each repository as `--dry-run` shows it, then the notes; or the error. `options`: flags, each with its value.
fn with(text: impl AsRef<[u8]>, options: &[(&str, &str)]) -> Result<Vec<String>, String> {
    let values = |flag: &str| -> Vec<String> {
        options.iter().filter(|(name, _)| *name == flag).map(|(_, value)| (*value).to_owned()).collect()
    };
    let format = values("--format").pop().map_or(Ok(Format::Auto), |name| clap::ValueEnum::from_str(&name, false))?;
    let defaults = Defaults { replicas: values("--replica").into_iter().collect(), ..Defaults::default() };
    let mut list = list::read(text.as_ref(), format, &values("--ignore-column"))?;
    let mut placed = place(list.rows, &defaults, &mut list.notes)?;
    placed.values()?.map(|one| Ok(one?.to_string())).chain(list.notes.into_lines().into_iter().map(Ok)).collect()
}

fn read(text: &str) -> Vec<String> {
    with(text, &[]).unwrap()
}

#[track_caller]
fn refused(text: &str, expected: &[&str]) {
    let error = with(text, &[]).expect_err(text);
    assert!(expected.iter().all(|part| error.contains(part)), "{text:?}: {error}");
}

#[test]
fn a_path_on_each_line() {
    assert_eq!(read("\u{feff}a b.git\r\n\r\n\u{feff}'=x\n"), ["line 1: a b.git", "line 3: =x"]);
    assert_eq!(with("a\n", &[("--replica", "g2")]).unwrap(), ["line 1: a on g2"]);
    let literal = with("path\n# a,1\n(1 row)\n", &[("--format", "lines")]).unwrap();
    assert_eq!(literal, ["line 1: path", "line 2: # a,1", "line 3: (1 row)"]);
}

#[test]
fn tables_of_spreadsheets_and_databases() {
    let expected = ["line 2: a,b on g1 g2, primary g1", "line 3: c on g3"];
    assert_eq!(read("path,replicas,primary\n\"a,b\",g1 g2,g1\nc,g3\n,,\n"), expected);
    assert_eq!(read("Primary;Relative Path;Replicas;\ng1;\"a,b\";{g1,g2};\nNULL;c;\"[\"\"g3\"\"]\";\n"), expected);
    assert_eq!(read(" path | replicas \n------+----------\n \"a   | g1\n(1 row)\n"), ["line 3: \"a on g1"]);
    assert_eq!(read("| path | replicas |\n|---|---|\n| a | g1 |\n"), ["line 3: a on g1"]);
    assert_eq!(read(" repo\n------\n a,b\n(1 row)\n"), ["line 3: a,b"]);
    let wide: Vec<u8> = "\u{feff}path\treplicas\r\nä\tg1\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(with(wide, &[]).unwrap(), ["line 2: ä on g1"]);
}

#[test]
fn json_of_any_form() {
    let expected = ["line 1: a on g1 g2, primary g1", "line 2: b"];
    assert_eq!(read("{\"path\":\"a\",\"replicas\":[\"g1\",\"g2\"],\"primary\":\"g1\"}\n{\"path\":\"b\"}\n"), expected);
    assert_eq!(read(r#"[{"Path":"a","storages":"g1,g2","primary":"g1"}, "b"]"#), expected);
    assert_eq!(read("{\n \"path\": \"a\"\n}\n{\n \"path\": \"b\"\n}"), ["line 1: a", "line 4: b"]);
    refused("{\"path\":\"a\"}\n\n{\"path\":\"b\"", &["line 3", "no JSON"]);
    refused(r#"{"path":"a","replicas":["g1",2]}"#, &["replicas [\"g1\",2]"]);
    refused(r#"{"path":"a","primary":["g1"]}"#, &["primary is a list"]);
    refused(r#"{"repository":7,"primary":"g1"}"#, &["no path"]);
}

#[test]
fn only_what_the_list_names_has_the_data() {
    assert_eq!(read(r#"{"path": "t", "primary": "g1"}"#), ["line 1: t on g1, primary g1"]);
    let both = with("path,primary\nt,g1", &[("--replica", "g1"), ("--replica", "g2")]);
    assert_eq!(both.unwrap(), ["line 2: t on g1 g2, primary g1"]);
    assert_eq!(read("path,replicas,outdated\na,g1 g2,g2"), ["line 2: a on g1"]);
    assert_eq!(read("path,replicas,up_to_date\na,g1 g2,g2"), ["line 2: a on g2"]);
    refused("path,primary,outdated\na,g1,g1", &["line 2", "no up-to-date replica"]);
    refused("path,primary\na,g1\nb,g1\na,g2", &["line 4", "line 2"]);
    refused("path,storage,replicas\na,default,g1", &["--ignore-column"]);
}

#[test]
fn an_unknown_column_is_refused_until_it_is_ignored() {
    for text in ["path,primary,Lies On\na,g1,g2", r#"{"path":"a","primary":"g1","lies_on":{}}"#] {
        refused(text, &["--ignore-column lies_on"]);
        assert!(with(text, &[("--ignore-column", "lies on")]).unwrap()[0].ends_with("a on g1, primary g1"));
    }
    refused(",path\n0,a", &["--ignore-column 1"]);
    assert_eq!(with(",path\n0,a", &[("--ignore-column", "1")]).unwrap(), ["line 2: a"]);
    refused("path,repo\na,b", &["line 2", "--ignore-column"]);
}

#[test]
fn praefects_commands() {
    let tracked =
        r#"{"relative_path":"a","replica_path":"@cluster/1","authoritative_storage":"g2","virtual_storage":"v"}"#;
    assert_eq!(read(tracked), ["line 1: a on g2, primary g2, virtual storage v, on disk @cluster/1"]);
    let on = |path, node| format!("{{\"relative_path\":\"{path}\",\"storage\":\"{node}\"}}\n");
    let untracked = format!("The following repositories were found on disk, but not tracked:\n{}", on("a", "g1"));
    assert_eq!(read(&untracked), ["line 2: a on g1"]);
    let twice = untracked + &on("b", "g3") + &on("a", "g2");
    refused(&twice, &["line 2", "g1 g2", "--replica"]);
    assert_eq!(with(twice, &[("--replica", "g2")]).unwrap(), ["line 2: a on g2", "line 3: b on g3"]);
}

#[test]
fn praefects_tables() {
    let replicas = "relative_path,storage,generation,repository_id\na,g1,2,1\nb,g1,0,2\na,g2,3,1\na,g3,3,1\n";
    assert_eq!(read(replicas), ["line 2: a on g2 g3", "line 3: b on g1"]);
    refused(&format!("{replicas}former,g4,1,1"), &["line 6", "former path"]);
    refused("relative_path,generation,storage,generation\na,4,g1,3", &["no up-to-date replica"]);
    refused("relative_path,storage,generation\na,g1,\na,g2,3", &["line 2", "generation is empty"]);
    refused("relative_path,storage,generation\na,g1,-1", &["no up-to-date replica"]);
    refused("relative_path,storage,repository_id\na,g1,1", &["repository_assignments"]);
    let dump = "--\n-- PostgreSQL database dump\n--\nSET row_security = off;\n\
        COPY public.repositories (relative_path, generation, \"primary\", replica_path) FROM stdin;\na\\\\b\t3\tg1\t\\N\n\\.\n\
        COPY public.repository_assignments (relative_path, storage) FROM stdin;\na\\\\b\tg3\n\\.\n\
        COPY public.storage_repositories (relative_path, storage, generation) FROM stdin;\na\\\\b\tg1\t2\na\\\\b\tg2\t3\n";
    refused(dump, &["incomplete"]);
    let read = read(&format!("{dump}\\.\n"));
    assert!(read[0] == "line 6: a\\b on g2" && read[1].contains("primary g1 is not up to date"), "{read:?}");
    refused("INSERT INTO public.repositories VALUES ('v', 'a');", &["--inserts"]);
}

#[test]
fn outdated_replicas_of_repo_list_stay_outdated_in_every_format() {
    let object = r#"{"repository":7,"path":"a b","state":"ok","up_to_date":["g1"],"outdated":["g2"],"primary":"g1"}"#;
    let header = "REPOSITORY  STATE        PRIMARY  UP TO DATE  HEALTHY  OUTDATED\n";
    for text in [
        object.to_owned(),
        format!(r#"{{"v":1,"data":[{object}]}}"#),
        "repository\tstate\tprimary\tup_to_date\thealthy\toutdated\na b\tok\tg1\tg1\tg1\tg2\n".to_owned(),
        format!("{header}a b         at risk      g1       g1          g1       g2\n"),
        format!("{header}a b         unavailable  g1       g1\n"),
        object.replace('}', r#","availability":{"access":"writable","learners":["g3"]}}"#),
        "repository\tstate\tprimary\tup_to_date\thealthy\toutdated\tnotes\na b\treadable only\tg1\tg1\tg1\tg2\tlearner: g3\n".to_owned(),
        format!("{}  NOTES\na b         readable only  g1       g1          g1       g2        learner: g3\n", header.trim_end()),
        // A later page, with other widths.
        format!("{header}a b     ok     g1       g1          g1       g2\n"),
    ] {
        assert!(matches!(&*read(&text), [one] if one.ends_with(": a b on g1, primary g1")), "{text}");
    }
    assert_eq!(
        read(&format!("{header}a           ok                    g2 g3       g2 g3    g1\n")),
        ["line 2: a on g2 g3"]
    );
    refused(
        &format!("{header}a           unavailable  g1                            g1 g2\n"),
        &["no up-to-date replica"],
    );
    refused(
        &format!("{header}a           unavailable  g1                            g1 g2     removed: g3\n"),
        &["no up-to-date replica"],
    );
    refused(&format!("{header}a           ok           g1       g1          g1\nwrapped\n"), &["line 3", "-o tsv"]);
    assert!(read("There is no such repository.\n").is_empty());
}

#[test]
fn a_path_that_looks_like_a_header_is_not_dropped() {
    assert_eq!(read("api\nrepo\npath\n"), ["line 1: api", "line 2: repo", "line 3: path"]);
    refused("repo\nweb\n", &["line 1", "--format csv", "--format lines"]);
    assert!(matches!(&*read("path\na\n"), [row, note] if row == "line 2: a" && note.starts_with("line 1 is skipped")));
    assert_eq!(read("path,primary\npath,g1\n"), ["line 2: path on g1, primary g1"]);
}

#[test]
fn each_skipped_line_is_named() {
    let found = read("Our repositories\n\npath,primary\n# old ones\na,g1\npath,primary\na,g1\n");
    let lines: Vec<&str> = found.iter().map(|line| &line[..6]).collect();
    assert_eq!(lines, ["line 5", "line 1", "line 4", "line 6", "line 7"], "{found:?}");
}

#[test]
fn what_could_be_misread_is_refused_by_line() {
    for (text, line) in [
        ("path,replicas\na,g1\nb,\"g1\nc,g1\n", 3),
        ("path,replicas\na,g1\nb,\"g1", 3),
        ("path,replicas\n\"a,g1\nb\",g1\n", 2),
        ("path,replicas\n\"a\" b,g1\n", 2),
        ("replicas,path\ng1, \"a\"\n", 2),
        ("path,replicas\na,g1,g2\n", 2),
        ("path,replicas\n,g1\n", 2),
        ("a,g1\npath,replicas\nb,g1\n", 1),
        ("path,replicas\na,g1\nExported on Friday\n", 3),
        ("path,replicas\na,g1\nTotal,\n", 3),
        ("path|replicas\na|g1\n(2 rows)\n", 3),
        ("path,replicas\n#a,g1\n", 2),
        ("a,g1\nb,g2\n2 rows\n", 1),
        ("path replicas\na g1\n", 1),
        ("name\na\n(1 row)\n", 3),
        ("total 8\na\n", 1),
        ("a\nb\nExported on Friday\n", 3),
        ("a\nb # old\n", 2),
        ("\"a\"\n", 1),
    ] {
        let error = with(text, &[]).expect_err(text);
        assert!(error.starts_with(&format!("line {line}")), "{text:?}: {error}");
    }
    assert!(with(b"a\n\xe4\n", &[]).unwrap_err().starts_with("line 2 is not UTF-8"));
    refused("a\0b\0", &["NUL"]);
}

#[test]
fn characters_and_line_breaks_survive_the_ends_of_chunks() {
    for width in (32_760..32_769).chain(65_526..65_535) {
        let text = format!("\u{feff}{}𝄞\r\nb\u{1a}", " ".repeat(width));
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(read(&text), ["line 1: 𝄞", "line 2: b"]);
        assert_eq!(with(wide, &[]).unwrap(), read(&text));
    }
    assert!(with(&"a\n𝄞".as_bytes()[..4], &[]).unwrap_err().starts_with("line 2 is not UTF-8"));
}

#[test]
fn distant_rows_of_a_list_that_outgrows_the_memory_are_joined() {
    let path = |number: usize| format!("{number:01000}");
    let rows = |node| (0..4_300).map(move |number| format!("{},{node},1\n", path(number)));
    let text: String = rows("g1").chain(rows("g2").rev()).collect();
    let expected = (0..4_300).map(|number| format!("line {}: {} on g1 g2", number + 2, path(number)));
    assert!(read(&format!("path,storage,generation\n{text}")).into_iter().eq(expected));
}
