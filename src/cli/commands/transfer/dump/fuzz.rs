//! Fuzz target for dumps.

use super::{Dump, RowArgs};

const NOW_MS: i64 = 1_800_000_000_000;

/// Whatever the format, no value changes the shape of a JSON body.
pub(crate) fn dump(input: &[u8]) -> bool {
    let template = |text: &str| Some(text.to_owned());
    let args = RowArgs {
        topic: template("Orders"),
        due: template("{score}"),
        body: template(r#"{"text":"<{member}>","value":[{member}]}"#),
        as_of: template("1800000000000"),
        zone: template("Europe/Berlin"),
        ..RowArgs::default()
    };
    let Ok(dump) = Dump::new(input, None, &args, NOW_MS) else { return false };
    let mut has_row = false;
    for row in dump.rows().map_while(Result::ok).filter_map(|it| it.row.ok()) {
        let body = serde_json::from_str::<Body>(&row.body);
        assert!(body.is_ok_and(|it| it.text.ends_with('>') && it.value.len() == 1), "{row:?}");
        has_row = true;
    }
    has_row
}

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    text: String,
    value: Vec<serde::de::IgnoredAny>,
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "member,score\r\n\"{\"\"a\"\":1}\",2027-03-28 02:30:00.5\r\n",
        "sep=;\nscore;member\n1.8000000001e+18;7\n",
        "member\tscore\n\"a\\\\nb\"x\tNULL\n[1,\\n2]\t20270328023000\n",
        "{\"member\":\"a\\u0022\",\"score\":\"2027/3/28 2:30+08\"}\n",
        "4711\n1800000000\n",
        "\"\\\"\\xe8\\xae\\xa2\\\"\",\"1800000000000\"\n",
    ];
    seeds.map(Vec::from).to_vec()
}
