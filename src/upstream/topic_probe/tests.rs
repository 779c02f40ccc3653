use super::*;

#[test]
fn brokers_are_understood() {
    let no = |code, remark: &str| Some(Verdict::Refused { code, remark: remark.to_owned() });
    let illegal = "request queueId[2147483647] is illegal, TopicConfig [topicName=T, ...]";
    let acl = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
    for (code, remark, expected) in [
        (1, illegal, Some(Verdict::Fine)),
        (29, illegal, Some(Verdict::Fine)),
        (0, "", Some(Verdict::Fine)),
        (1, acl, Some(Verdict::Fine)),
        (2, "[REJECTREQUEST]system busy", None),
        (14, "", None),
    ] {
        assert_eq!(judge(code, remark.to_owned()), expected, "{code} {remark}");
    }
    for (code, remark) in [
        (17, "topic[T] not exist, apply first please!"),
        (16, "the broker[127.0.0.1] sending message is forbidden"),
        (13, ""),
        (1, "The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"),
        (1, "the topic[TBW102] is conflict with system reserved words."),
    ] {
        assert_eq!(judge(code, remark.to_owned()), no(code, remark));
    }
}

#[test]
fn a_route_counts_where_it_names_the_broker() {
    let route =
        br#"{"brokerDatas":[],"queueDatas":[{"brokerName":"a","perm":6,"writeQueueNums":4}]}"#;
    assert_eq!(["a", "b"].map(|broker| names(route, broker)), [true, false]);
    assert!(names(b"{}", "a"));
    assert!(!is_closed(route) && !is_closed(b"{}"));
    // Writing requires both permission and at least one queue.
    for closed in [r#""perm":4,"writeQueueNums":4"#, r#""perm":6,"writeQueueNums":0"#] {
        let route = format!(r#"{{"queueDatas":[{{"brokerName":"a",{closed}}}]}}"#);
        assert!(is_closed(route.as_bytes()), "{route}");
    }
}
