//! `tests/run.sh walkthrough` runs each code block of the walkthrough on the host that it names.

const PAGE: &str = include_str!("../../../docs/guide/production.md");

#[test]
fn every_code_block_names_its_host() {
    let blocks: Vec<_> = PAGE.split("```").skip(1).step_by(2).collect();
    assert!(blocks.len() > 10);
    for block in blocks {
        assert!(block.starts_with("sh\n# 10.0.0."), "this would not be run: {block}");
    }
}
