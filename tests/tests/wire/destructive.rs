//! Checks that somebody has thought about what each method of the API can do to users' files.

use std::collections::BTreeSet;

use proto::v1::AccountRole;

#[test]
fn every_method_is_classed_by_what_it_can_do_to_files() {
    let mut classed = BTreeSet::new();
    for line in include_str!("destructive.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').collect();
        let methods = match &words[..] {
            ["way-back" | "word", method, _, ..] => std::slice::from_ref(method),
            ["shell" | "harmless", methods @ ..] => methods,
            _ => panic!("this line has no class, or does not name its way back or word: {line}"),
        };
        methods.iter().for_each(|method| assert!(classed.insert(method.to_string()), "{method} is classed twice"));
    }
    // A viewer only reads.
    let others = proto::all_needs().into_iter().filter(|(_, needs)| needs.role != AccountRole::Viewer);
    let methods = others.map(|(path, _)| path.trim_start_matches("/quorate.v1.").replace("Service/", ".")).collect();
    let odd: Vec<_> = classed.symmetric_difference(&methods).collect();
    assert!(odd.is_empty(), "tests/tests/wire/destructive.txt and the API differ in {odd:?}");
}
