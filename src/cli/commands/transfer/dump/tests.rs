//! The samples are what redis-cli 7.0, MariaDB 10.11 and psql 15 write.

use clap::{Args, Command, FromArgMatches};
use proptest::prelude::*;
use serde_json::json;

use super::*;

/// 2027-01-08T12:00:00Z.
const NOW_MS: EpochMs = 1_799_409_600_000;
const DUE_MS: EpochMs = NOW_MS + 3_600_000;
const AS_OF: &str = "2027-01-08 20:00 +08:00";
const TABLE: [&str; 6] = ["--name", "order:{id}", "--due", "{at}", "--body", "{note}"];
const REDIS: [&str; 4] = ["--due", "{score}", "--body", "{member}"];
const NO_HEADER: [&str; 2] = ["--columns", "id,at,note"];

/// A later flag replaces an earlier one.
fn parse_flags(flags: &[&str]) -> Result<RowArgs, clap::Error> {
    let command = Command::new("import").no_binary_name(true).args_override_self(true);
    RowArgs::from_arg_matches(&RowArgs::augment_args(command).try_get_matches_from(flags)?)
}

fn open(text: impl AsRef<[u8]>, flags: &[&[&str]]) -> anyhow::Result<Dump> {
    let flags = [&["--topic", "Orders", "--as-of", AS_OF], &flags.concat()[..]].concat();
    Dump::new(text.as_ref(), Some(NOW_MS), &parse_flags(&flags)?, NOW_MS)
}

fn read(text: impl AsRef<[u8]>, flags: &[&[&str]]) -> anyhow::Result<Vec<DumpRow>> {
    open(text, flags)?.rows().collect()
}

/// The line of each row, with its body or the reason for its rejection.
fn bodies(text: &str, flags: &[&[&str]]) -> Vec<String> {
    let describe = |DumpRow { line, row }| match row {
        Ok(Row { body, .. }) => format!("{line} {body}"),
        Err(cause) => format!("{line} rejected: {cause}"),
    };
    read(text, flags).unwrap().into_iter().map(describe).collect()
}

#[track_caller]
fn assert_fails(text: impl AsRef<[u8]>, flags: &[&[&str]], expected: &str) {
    let error = format!("{:#}", read(text, flags).unwrap_err());
    assert!(error.contains(expected), "{error}");
}

/// The row of a table with the column `note`.
fn with_note(note: &str, flags: &[&str]) -> Result<Row, String> {
    let text = format!("id,at,note\n7,{DUE_MS},\"{}\"\n", note.replace('"', "\"\""));
    read(text, &[&TABLE, flags]).unwrap().remove(0).row
}

#[test]
fn a_record_becomes_a_row_with_all_its_templates() {
    let text = "id,at,kind,user,region\n4711,2027-01-08 21:00:00,unpaid,u9,NULL\n";
    let flags = r#"--name order:{id} --due {at} --body {"orderId":{id}} --tag {kind} --keys {user}
        --property region={region} --property source=a={1} --zone Asia/Shanghai"#;
    let flags: Vec<_> = flags.split_whitespace().collect();
    let row = read(text, &[&flags]).unwrap().remove(0).row.unwrap();
    let properties =
        json!({"KEYS": "u9", "SCHEDULE_NAME": "order:4711", "TAGS": "unpaid", "source": "a=4711"});
    assert_eq!(
        json!(row),
        json!({"topic": "Orders", "dueMs": DUE_MS, "body": r#"{"orderId":4711}"#,
               "properties": properties, "acceptedMs": NOW_MS})
    );
}

#[test]
fn every_way_to_save_a_table_gives_the_same_rows() {
    let clean = "id,at,note\n1,1799413200,订单\n2,2027-01-08 13:00Z,b c\n";
    let rows = |text: &[u8], flags: &[&str]| -> Vec<_> {
        read(text, &[&TABLE, flags]).unwrap().into_iter().map(|it| it.row.unwrap()).collect()
    };
    let expected = rows(clean.as_bytes(), &[]);
    let summary: Vec<_> = expected.iter().map(|it| (it.name(), it.due_ms, &*it.body)).collect();
    assert_eq!(summary, [(Some("order:1"), DUE_MS, "订单"), (Some("order:2"), DUE_MS, "b c")]);

    let quoted = format!("\"{}\"", clean.trim().replace(',', "\",\"").replace('\n', "\"\r\n\""));
    for text in [
        clean.replace('\n', "\r\n"),
        clean.replace('\n', "\r"),
        clean.replace('\n', "\n \n,,\n"),
        clean.replace('\n', ",\n"),
        clean.replace(',', ";"),
        clean.replace(',', "\t"),
        clean.replace(',', " , "),
        clean.replace("id,at,note", "ID,At ,Note"),
        format!("sep=|\r\n{}", clean.replace(',', "|")),
        format!("\u{feff}{}", clean.trim()),
        quoted,
    ] {
        assert_eq!(rows(text.as_bytes(), &[]), expected, "{text:?}");
    }
    let utf16 = format!("\u{feff}{}", clean.replace(',', "\t"));
    let utf16: Vec<_> = utf16.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(rows(&utf16, &[]), expected);

    let numbers = ["--name", "order:{1}", "--due", "{2}", "--body", "{3}"];
    for text in [clean, clean.trim_start_matches("id,at,note\n")] {
        assert_eq!(rows(text.as_bytes(), &NO_HEADER), expected, "{text}");
        assert_eq!(rows(text.as_bytes(), &numbers), expected, "{text}");
    }
}

#[test]
fn each_database_client_keeps_a_value_exactly() {
    let note = "a\tb\nc\rd\\e\"f,g";
    for (writer, text, format) in [
        (
            "mysql -B",
            "id\tat\tnote\n1\tAT\ta\\tb\\nc\rd\\\\e\"f,g\n2\tNULL\tx\n",
            "mysql with tabs and a header",
        ),
        (
            "INTO OUTFILE",
            "1\tAT\ta\\\tb\\\nc\rd\\\\e\"f,g\n2\t\\N\tx\n",
            "mysql with tabs and no header",
        ),
        (
            "ENCLOSED BY",
            "\"1\",\"AT\",\"a\tb\\\nc\rd\\\\e\\\"f,g\"\n\"2\",\\N,\"x\"\n",
            "mysql with commas and no header",
        ),
        (
            "OPTIONALLY ENCLOSED BY, with CRLF",
            "1,\"AT\",\"a\tb\nc\\\rd\\\\e\\\"f,g\"\r\n2,\\N,\"x\"\r\n",
            "mysql with commas and no header",
        ),
        ("COPY", "1\tAT\ta\\tb\\nc\\rd\\\\e\"f,g\n2\t\\N\tx\n", "mysql with tabs and no header"),
        (
            "psql --csv",
            "id,at,note\n1,AT,\"a\tb\nc\rd\\e\"\"f,g\"\n2,,x\n",
            "csv with commas and a header",
        ),
    ] {
        let text = text.replace("AT", "2027-01-08 21:00:00.000");
        let columns: &[&str] = if text.starts_with("id") { &[] } else { &NO_HEADER };
        let dump = open(&text, &[&TABLE, columns, &["--zone", "+08:00"]]).unwrap();
        assert_eq!(dump.describe_format(), format, "{writer}");
        let rows: Vec<_> = dump.rows().map(Result::unwrap).collect();
        let [first, second] = &rows[..] else { panic!("{writer}: {rows:?}") };
        let row = first.row.as_ref().unwrap();
        assert_eq!((row.due_ms, &*row.body), (DUE_MS, note), "{writer}");
        assert_eq!(second.line, text.lines().count(), "{writer}");
        assert!(matches!(second.row.as_ref().unwrap_err().as_str(), "at is NULL" | "at is empty"));
    }
}

#[test]
fn mysql_values_keep_their_spaces_in_a_file_without_escapes() {
    assert_eq!(bodies("id\tat\tnote\n1\t1799413200\t a\"b \n", &[&TABLE]), ["2  a\"b "]);
}

#[test]
fn backslashes_that_can_be_read_in_two_ways_need_a_format() {
    let text = "id\tat\tnote\n1\t1799413200\t\"a\\nb\"\n";
    assert_fails(text, &[&TABLE], "may be escapes or text: add --format mysql");
    assert_eq!(bodies(text, &[&TABLE, &["--format", "mysql"]]), ["2 \"a\nb\""]);
    assert_eq!(bodies(text, &[&TABLE, &["--format", "csv"]]), ["2 a\\nb"]);
    assert_fails("id,at,note\n1,1799413200,a\\\\b\n", &[&TABLE], "may be escapes or text");

    assert_eq!(bodies("id\tat\tnote\n1\t1799413200\tC:\\data\n", &[&TABLE]), ["2 C:\\data"]);
    assert_eq!(bodies("id,at,note\n1,1799413200,C:\\temp\n", &[&TABLE]), ["2 C:\\temp"]);
}

#[test]
fn reads_each_output_of_redis_cli() {
    let member = r#"{"orderId":12,"score":"订 \" \\"}"#;
    let escaped = r#""{\"orderId\":12,\"score\":\"\xe8\xae\xa2 \\\" \\\\\"}""#;
    for (text, lines) in [
        (format!("{member}\n1799413200\n4711\n1.7994132e+18\n"), [1, 3]),
        (format!("{member}\r\n1799413200\r\n\"4711\"\r\n1799413200000\r\n\r\n"), [1, 3]),
        (format!("{escaped},\"1799413200\",\"4711\",\"1799413200000\"\n"), [1, 2]),
        (format!("{escaped},1799413200,\"4711\",1799413200000\n"), [1, 2]),
        (format!("{escaped},\"1799413200\"\n\n\"\\\"4711\\\"\",\"1799413200\"\n"), [1, 2]),
    ] {
        let rows = read(&text, &[&REDIS]).unwrap().into_iter().map(|it| (it.line, it.row.unwrap()));
        let rows: Vec<_> = rows.map(|(line, row)| (line, row.due_ms, row.body)).collect();
        let expected = [(lines[0], DUE_MS, member.to_owned()), (lines[1], DUE_MS, "4711".into())];
        assert_eq!(rows, expected, "{text}");
    }
    assert_eq!(bodies("member,score\na,1799413200\n", &[&REDIS]), ["2 a"]);
    assert_eq!(bodies(r#"{"member":"a","score":1799413200}"#, &[&REDIS]), ["1 a"]);
}

#[test]
fn a_bad_member_is_rejected_alone() {
    let text =
        r#""\xac\xed\x05t","1799413200","7","1799413200","{\"id\":8}","1799413200","{}","inf""#;
    let rows = bodies(text, &[&REDIS, &["--body", "{member.id}"]]);
    assert!(rows[0].starts_with("1 rejected: member is binary, such as a serialized Java"));
    assert_eq!(rows[1], r#"2 rejected: member.id is missing, because "7" is not a JSON object"#);
    assert_eq!(rows[2], "3 8");
    assert!(rows[3].starts_with(r#"4 rejected: the due time "inf" is not a time"#));
}

#[test]
fn a_redis_dump_without_all_its_scores_is_refused() {
    for (text, expected) in [
        ("a\nb\n", "line 1: no score follows the member: dump with redis-cli --csv"),
        ("a\n1799413200\nb\nc\n1799413200\n", "line 3: no score follows"),
        (r#""a","1799413200","b""#, "member 2: no score follows"),
        (r#""a","1799413200","b","17994"#, "member 2: its quotes or escapes are broken"),
        ("1799413200000000001\n1799413200000000002\n", "as if WITHSCORES were missing"),
    ] {
        assert_fails(text, &[&REDIS], expected);
    }
    assert_eq!(bodies("1000000007\n1799413200\n", &[&REDIS]), ["1 1000000007"]);
    let alike = "1700000007\n1799413200\n";
    assert_eq!(bodies(alike, &[&REDIS, &["--format", "redis"]]), ["1 1700000007"]);
}

#[test]
fn json_lines_keep_their_types_and_digits() {
    let text = r#"{"id":12345678901234567890123,"at":1799413200,"a.b":null,"o":{"s":"\"订"}}

        {"id":"x","at":"2027-01-08T13:00:00Z","a.b":[1, 2.50],"o":"{\"s\":7}"}
        {"id":3,"at":1799413200,"o":{"s":1}}
        {"id":4,}"#;
    assert_eq!(
        bodies(text, &[&TABLE, &["--body", r#"[{id},{a.b},"{o.s}"]"#]]),
        [
            r#"1 [12345678901234567890123,null,"\"订"]"#,
            r#"3 ["x",[1, 2.50],"7"]"#,
            r#"4 rejected: a.b is missing; the keys are "at", "id", "o""#,
            "5 rejected: key must be a string at character 9",
        ]
    );
    assert_fails(text, &[&TABLE], r#"no row has {note}; line 1: note is missing; the keys are"#);
}

#[test]
fn a_json_document_gives_the_rows_of_its_objects() {
    let first = r#"{"id":1,"at":1799413200,"note":1234567890123456789}"#;
    let second = r#"{"id":2,"at":1799413200,"note":"b"}"#;
    let indented = |object: &str| object.replace('{', "{\r\n\t").replace(',', ",\r\n\t");
    for text in [
        format!("[{first},{second}]"),
        format!("[{first}, \n {second}]\n"),
        format!("[\n{first}\n]\n[]\n[\n{second}\n]\n"),
        format!("\u{feff}{{\r\n\"RECORDS\": [{}, {}]}}", indented(first), indented(second)),
        format!("{}\n{}\n", indented(first), indented(second)),
    ] {
        assert_eq!(bodies(&text, &[&TABLE]), ["1 1234567890123456789", "2 b"], "{text}");
    }
    let late_score = "[\n{\n\"a\":1,\n\"b\":2,\n\"member\":3,\n\"score\":1799413200\n}\n]";
    assert_eq!(bodies(late_score, &[&REDIS]), ["1 3"]);
    let plain = r#"[{"topic":"Orders","dueMs":1799413200000,"body":"a"}]"#;
    let args = parse_flags(&["--as-of", AS_OF]).unwrap();
    let dump = Dump::new(plain.as_bytes(), None, &args, NOW_MS).unwrap();
    assert_eq!(dump.rows().next().unwrap().unwrap().row.unwrap().body, "a");
}

#[test]
fn null_is_text_within_quotes_or_with_an_escape() {
    let csv = "id,at,note\n1,AT,\"NULL\"\n2,AT,\"\\N\"\n3,AT,NULL\n4,AT,\\N\n";
    let mysql = "id,at,note\n1,AT,\"NULL\"\n2,AT,\\\\N\n3,AT,NULL\n4,AT,\\N\n";
    for (text, format) in [(csv, "csv"), (mysql, "mysql")] {
        let text = text.replace("AT", "1799413200");
        let rows = |flag, template| bodies(&text, &[&TABLE, &["--format", format, flag, template]]);
        let texts = rows("--body", "{note}");
        assert_eq!(texts[..2], ["2 NULL", "3 \\N"], "{format}");
        assert!(texts[2].starts_with("4 rejected: note is NULL: give it a value"), "{texts:?}");
        assert!(texts[3].starts_with("5 rejected: note is NULL: give it a value"), "{texts:?}");
        assert_eq!(rows("--body", "[{note}]")[2..], ["4 [null]", "5 [null]"]);
        assert_eq!(rows("--name", "{note}")[2], "4 rejected: note is NULL");
    }
}

#[test]
fn a_name_has_the_text_of_its_cell() {
    for (cell, name) in
        [("1.5", "order:1.5"), ("=\"007\"", "order:007"), ("\"=\"\"7\"\"\"", "order:7")]
    {
        let text = format!("id,at,note\n{cell},1799413200,a\n");
        let row = read(text, &[&TABLE]).unwrap().remove(0).row.unwrap();
        assert_eq!(row.name(), Some(name));
    }
}

#[test]
fn a_body_is_copied_or_text_or_json() {
    for (template, note, expected) in [
        ("{note}", " {id} \"a\"\r\n", " {id} \"a\"\r\n"),
        ("[{id}] {note}: { id } {} {{}id}", "\"", "[7] \": { id } {} {id}"),
        ("{{}id: {note}}", "a", "{id: a}"),
        (r#"{"a":"\"{note}","b":{id}}"#, "\\\",\n", r#"{"a":"\"\\\",\n","b":7}"#),
        (r#"{ "a": {"b":{note}} }"#, "1.50", r#"{ "a": {"b":1.50} }"#),
        ("[{note}]", r#"{"a":true}"#, r#"[{"a":true}]"#),
        ("[{note}]", "", "[null]"),
        ("{note.a.b}", r#"{"a":{"b":"c"}}"#, "c"),
    ] {
        assert_eq!(with_note(note, &["--body", template]).unwrap().body, expected);
    }
}

#[test]
fn a_bad_value_rejects_its_row_with_the_cause() {
    for (flag, template, note, expected) in [
        ("--body", "[{note}]", "A17", r#"note is "A17", not a JSON number: write "{note}" in"#),
        ("--body", "[{note}]", "1,2", "not a JSON number"),
        ("--body", "[{note}]", "007", "not a JSON number"),
        ("--body", "{note}", "", "the body is empty"),
        ("--body", "[{note}]", "1.23457E+17", "a spreadsheet has rounded"),
        ("--name", "order:{note}", "4711.0", "a whole number with a decimal point"),
        ("--name", "order:{note}", " ", "note is empty"),
        ("--name", "{note}", "a b", r#"the name "a b" contains a space"#),
        ("--topic", "{note}", "a.b", "is not a name of letters"),
        ("--keys", "{id} {note}", "a b", "white space would split the key"),
        ("--tag", "{note}", "a\u{2}DELAY\u{1}3", "must not contain the bytes 1 and 2"),
        ("--property", "DELAY={note}", "3", "remove DELAY"),
        ("--due", "{note}", "1/8/2027", r#"the due time "1/8/2027" does not start with the year"#),
        ("--due", "{note}", "2099-01-01 00:00Z", "more than 3660 days ahead"),
    ] {
        let cause = with_note(note, &[flag, template]).unwrap_err();
        assert!(cause.contains(expected), "{flag} {template}: {cause}");
    }
    let rows = bodies("id,at,note\n1,1799413200,a,b\n2\n3,1799413200,c\n", &[&TABLE]);
    assert!(rows[0].starts_with("2 rejected: it has 4 columns, not 3"), "{rows:?}");
    assert!(rows[1].starts_with("3 rejected: it has 1 column, not 3"), "{rows:?}");
    assert_eq!(rows[2], "4 c");
}

#[test]
fn a_file_that_is_no_dump_gets_its_remedy() {
    for (bytes, expected) in [
        (&b"PK\x03\x04\x14\0"[..], "save it as CSV UTF-8"),
        (b"\xD0\xCF\x11\xE0", "save it as CSV UTF-8"),
        (b"\x1F\x8B\x08\0", "gunzip"),
        (b"REDIS0010\xFA", "Redis snapshot"),
        (b"\xAC\xED\0\x05t\n1799413200\n", "serialized Java object"),
        (b"id,at,note\n1,2,\xB6\xA9", "line 2 is not UTF-8"),
        (b"", "the file is empty"),
        (b"\n", "the file is empty"),
        (b"(empty array)\n", "the file is empty"),
        (b"[]\n", "the file is empty"),
        (b",,\n", "only empty rows"),
        (b"NOAUTH Authentication required.\n\n", "an error instead of a dump: \"NOAUTH"),
        (b"ERROR,\"WRONGTYPE Operation against a key\"\n", "an error instead of a dump"),
        (b"(error) ERR syntax error\n", "an error instead of a dump"),
        (b" 1) \"4711\"\n 2) \"1799413200\"\n", "numbered output"),
        (b"[[\"4711\",1799413200]]\n", "redis-cli --json"),
        (b"+----+\n| id |\n+----+\n", "drawn for a terminal: dump with mysql -B"),
        (b" id | at \n----+----\n  1 | 2\n(1 row)\n\n", "drawn for a terminal"),
        (b"id|at|note\n1|2|3\n(1 row)\n", "psql's row count"),
        (b"1|2|3\n", "separated by |"),
        (b"-- MariaDB dump 10.19\n", "SQL statements"),
        (b"[\n  {\"id\": 1},\n", "the JSON is broken, so the file may be cut off"),
        (b"Unpaid orders\n\nid,at,note\n", "line 1, has \"Unpaid orders\"; remove any lines above"),
        (b"1,1799413200,a\n", "if there is none, add --columns"),
        (b"id,at,note,id\n", "several columns are named id: choose one by its number, {1} or {4}"),
        (b"id,at,note\n1,1799413200,\"a\n", "line 2 has an opening quote without a closing one"),
        (b"id,at,note\n1,2027-01-08 21:00,a\n", "line 2: the due time \"2027-01-08 21:00\" has no"),
    ] {
        assert_fails(bytes, &[&TABLE], expected);
    }
}

#[test]
fn a_mistake_in_the_flags_fails_the_command() {
    for (flags, expected) in [
        (&["--name", "order"][..], "--name has no placeholder"),
        (&["--body", r#"{"id":{id}"#], "is not valid JSON"),
        (&["--body", "{id:{id}}"], "in single quotes for the shell"),
        (&["--body", r#"{"id":1{id}}"#], "is not valid JSON"),
        (&["--body", r#"{"id":"\u00{id}{id}"}"#], "is not valid JSON"),
        (&["--tag", "{kind}"], r#"no column {kind}: the header, line 1, has "id", "at", "note""#),
        (&["--tag", "{4}"], "no column {4}"),
        (&["--property", "KEYS={id}"], "use --keys"),
        (&["--property", "a=1", "--property", "a=2"], "given twice"),
        (&["--columns", "id,at"], "line 1 has 3 columns, but --columns names 2"),
        (&["--columns", "a", "--format", "jsonl"], "--columns applies only"),
        (&["--zone", "China"], "--zone: China is not an IANA time zone"),
        (&["--as-of", "now"], "--as-of: now is relative"),
        (&["--as-of=-5m"], "is relative"),
        (&["--as-of", "2027-01-08 20:00"], "has no time zone"),
        (&["--as-of", "2027-01-08 20:00", "--zone", "UTC"], "is after the dump was written"),
    ] {
        assert_fails("id,at,note\n1,1799413200,a\n", &[&TABLE, flags], expected);
    }
    assert!(parse_flags(&["--due", "{at}", "--topic", "Orders", "--body", "a"]).is_err());
    assert!(parse_flags(&["--name", "{id}"]).is_err());
}

#[test]
fn the_time_of_the_dump_is_not_after_that_of_its_file() {
    let args = parse_flags(&["--as-of", AS_OF]).unwrap();
    let is_accepted = |modified_ms, now_ms| Dump::new(b"{}", modified_ms, &args, now_ms).is_ok();
    assert!(is_accepted(Some(NOW_MS - 60_000), DUE_MS));
    assert!(!is_accepted(Some(NOW_MS - 60_001), DUE_MS));
    assert!(is_accepted(None, NOW_MS));
    assert!(!is_accepted(None, NOW_MS - 60_001));
}

#[test]
fn plain_rows_without_their_own_time_get_that_of_the_dump() {
    let text = r#"{"topic":"Orders","dueMs":1799413200000,"body":"a","acceptedMs":1799409000000}
        {"topic":"Orders","dueMs":1799413200,"body":"b","acceptedMs":1799409000000}
        {"topic":"Orders","dueMs":1799413200000,"body":"c"}"#;
    let times = |flags: &[&str]| -> anyhow::Result<Vec<_>> {
        let dump = Dump::new(text.as_bytes(), None, &parse_flags(flags)?, NOW_MS)?;
        dump.rows().map(|row| Ok(row?.row.ok().map(|row| row.accepted_ms))).collect()
    };
    assert_eq!(times(&["--as-of", AS_OF]).unwrap(), [Some(1_799_409_000_000), None, Some(NOW_MS)]);
    assert!(times(&[]).unwrap_err().to_string().starts_with("line 3 has no `acceptedMs`"));
}

proptest! {
    #![proptest_config(test_support::seed::seeded_cases(256))]

    #[test]
    fn no_value_changes_the_shape_of_a_json_body(
        note in r#"("|\\|,|:|\{|\}|\[|\]|\n|\x01|1|a|订| |\{id\}|"a"|null){0,6}"#,
    ) {
        let body = |template| {
            let row = with_note(&note, &["--body", template, "--format", "csv"]);
            row.map(|row| serde_json::from_str::<serde_json::Value>(&row.body).unwrap())
        };
        prop_assert_eq!(body(r#"{"a":"{note}","b":{id}}"#), Ok(json!({"a": note, "b": 7})));

        let source = if note.trim().is_empty() { "null" } else { &note };
        let value = serde_json::from_str::<serde_json::Value>(source).ok();
        prop_assert_eq!(body(r#"{"a":{note},"b":{id}}"#).ok(), value.map(|a| json!({"a": a, "b": 7})));
    }
}
