//! Which symbolic links a repository may have.

/// Whether a symbolic link cannot lead out of the tree, where nothing is replicated. Its directory is `depth` levels below the root.
///
/// `..` may only begin the target: after a name, which may be another link, its depth is unknown.
pub fn stays_inside(depth: usize, target: &[u8]) -> bool {
    let steps = target.split(|byte| *byte == b'/').filter(|step| !matches!(*step, b"" | b"."));
    let ascents = steps.clone().take_while(|step| *step == b"..").count();
    !target.starts_with(b"/") && ascents <= depth && steps.skip(ascents).all(|step| step != b"..")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_must_not_leave_the_tree() {
        for (depth, target, is_allowed) in [
            (0, "./b/c", true),
            (1, "../c", true),
            (0, "../c", false),
            (0, "/c", false),
            (0, "link-to-root/../c", false),
        ] {
            assert_eq!(stays_inside(depth, target.as_bytes()), is_allowed, "{target} at depth {depth}");
        }
    }
}
