use super::*;

#[test]
fn classifies_probe_responses() {
    let rejected =
        |code, remark: &str| Some(ProbeVerdict::Rejected { code, remark: remark.to_owned() });
    let illegal = "request queueId[2147483647] is illegal, TopicConfig [topicName=T, ...]";
    let acl = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
    for (code, remark, expected) in [
        (1, illegal, Some(ProbeVerdict::Accepted)),
        (29, illegal, Some(ProbeVerdict::Accepted)),
        (0, "", Some(ProbeVerdict::Accepted)),
        (1, acl, Some(ProbeVerdict::Accepted)),
        (2, "[REJECTREQUEST]system busy", None),
        (14, "", None),
    ] {
        assert_eq!(classify(code, remark.to_owned()), expected, "{code} {remark}");
    }
    for (code, remark) in [
        (17, "topic[T] not exist, apply first please!"),
        (16, "the broker[127.0.0.1] sending message is forbidden"),
        (13, ""),
        (29, "The specified topic contains illegal characters"),
        (1, "The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"),
        (1, "the topic[TBW102] is conflict with system reserved words."),
    ] {
        assert_eq!(classify(code, remark.to_owned()), rejected(code, remark));
    }
}

#[test]
fn route_must_list_the_broker_and_be_writable() {
    let read = |body: &[u8]| TopicRoute::new(SUCCESS, body, Instant::now());
    let is_writable_on = |body: &[u8], broker: &str| read(body).is_writable_on(broker);
    let has_no_write_queues = |body: &[u8]| read(body).has_no_write_queues();
    let route =
        br#"{"brokerDatas":[],"queueDatas":[{"brokerName":"a","perm":6,"writeQueueNums":4}]}"#;
    assert_eq!(["a", "b"].map(|broker| is_writable_on(route, broker)), [true, false]);
    assert!(is_writable_on(b"{}", "a"));
    assert!(!has_no_write_queues(route) && !has_no_write_queues(b"{}"));
    for (queues, is_rejected) in
        [(r#""perm":4,"writeQueueNums":4"#, false), (r#""perm":6,"writeQueueNums":0"#, true)]
    {
        let route = format!(r#"{{"queueDatas":[{{"brokerName":"a",{queues}}}]}}"#);
        assert!(!is_writable_on(route.as_bytes(), "a"), "{route}");
        assert_eq!(has_no_write_queues(route.as_bytes()), is_rejected, "{route}");
    }
}
