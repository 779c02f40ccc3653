//! `tests/run.sh walkthrough` runs the English walkthrough, so its translation must not differ.

const ENGLISH: &str = include_str!("../../../docs/guide/production.md");
const CHINESE: &str = include_str!("../../../docs/guide/production.zh-CN.md");

#[test]
fn both_languages_have_the_same_commands_and_links() {
    let blocks = |page: &'static str| page.split("```").skip(1).step_by(2).collect::<Vec<_>>();
    assert!(blocks(ENGLISH).len() > 10);
    assert_eq!(blocks(CHINESE), blocks(ENGLISH));
    for block in blocks(ENGLISH) {
        assert!(block.starts_with("sh\n# 10.0.0."), "this would not be run: {block}");
    }
    // The first link leads to the other language.
    let links = |page: &'static str| {
        page.split("](").skip(2).map(|rest| rest.split(')').next()).collect::<Vec<_>>()
    };
    assert_eq!(links(CHINESE), links(ENGLISH));
}
