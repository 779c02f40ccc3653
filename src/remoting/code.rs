//! Request and response codes. They are constants rather than enums so that unknown codes pass
//! through.

/// Request codes.
pub mod request {
    /// PULL_MESSAGE, LITE_PULL_MESSAGE, POP_MESSAGE and NOTIFICATION: the broker responds when a
    /// message arrives.
    pub(crate) const LONG_POLLS: [i32; 4] = [11, 361, 200_050, 200_054];
    /// SEND_MESSAGE and SEND_MESSAGE_V2: single sends, including half messages.
    pub(crate) const SENDS: [i32; 2] = [10, 310];
    /// SEND_MESSAGE: uses full ext field names.
    pub const SEND_MESSAGE: i32 = 10;
    pub(crate) const PULL_MESSAGE: i32 = 11;
    pub(crate) const LITE_PULL_MESSAGE: i32 = 361;
    pub(crate) const POP_MESSAGE: i32 = 200_050;
    /// An orderly consumer locks its queues every 20 s.
    pub(crate) const LOCK_BATCH_MQ: i32 = 41;
    pub(crate) const GET_ALL_TOPIC_CONFIG: i32 = 21;
    pub(crate) const CHECK_CLIENT_CONFIG: i32 = 46;
    /// PULL_MESSAGE fields for reading at an offset without long polling. The request carries its
    /// subscription and uses a group that every broker has, so no group is created.
    pub(crate) const IMMEDIATE_PULL_FIELDS: [(&str, &str); 7] = [
        ("consumerGroup", "TOOLS_CONSUMER"),
        ("sysFlag", "4"),
        ("commitOffset", "0"),
        ("suspendTimeoutMillis", "0"),
        ("subscription", "*"),
        ("subVersion", "0"),
        ("expressionType", "TAG"),
    ];
    /// Makes a request's queue id and offset those of the broker's store, also in a static topic.
    pub(crate) const PHYSICAL_QUEUE_FIELD: (&str, &str) = ("lo", "false");
    pub(crate) const QUERY_MESSAGE: i32 = 12;
    pub(crate) const QUERY_CONSUMER_OFFSET: i32 = 14;
    pub(crate) const UPDATE_CONSUMER_OFFSET: i32 = 15;
    /// VIEW_MESSAGE_BY_ID.
    pub const VIEW_MESSAGE_BY_ID: i32 = 33;
    pub(crate) const SEARCH_OFFSET_BY_TIMESTAMP: i32 = 29;
    pub(crate) const GET_MAX_OFFSET: i32 = 30;
    pub(crate) const GET_MIN_OFFSET: i32 = 31;
    /// Requires an administrator if ACL is enabled.
    pub(crate) const UPDATE_AND_CREATE_TOPIC: i32 = 17;
    /// Has no side effects.
    pub(crate) const GET_BROKER_CONFIG: i32 = 26;
    /// GET_BROKER_RUNTIME_INFO: has no side effects.
    pub const GET_BROKER_RUNTIME_INFO: i32 = 28;
    /// Every client sends it periodically, whatever else it does.
    pub(crate) const HEART_BEAT: i32 = 34;
    pub(crate) const UNREGISTER_CLIENT: i32 = 35;
    /// A send-back: a consumer asks for a later retry of a message.
    pub(crate) const CONSUMER_SEND_MSG_BACK: i32 = 36;
    /// END_TRANSACTION.
    pub const END_TRANSACTION: i32 = 37;
    pub(crate) const GET_CONSUMER_LIST_BY_GROUP: i32 = 38;
    pub(crate) const GET_CONSUMER_CONNECTION_LIST: i32 = 203;
    pub(crate) const QUERY_TOPIC_CONSUME_BY_WHO: i32 = 300;
    /// PUT_KV_CONFIG: forwarded to every name server.
    pub const PUT_KV_CONFIG: i32 = 100;
    /// DELETE_KV_CONFIG: forwarded to every name server.
    pub const DELETE_KV_CONFIG: i32 = 102;
    /// REGISTER_BROKER: never forwarded by the proxy.
    pub const REGISTER_BROKER: i32 = 103;
    /// UNREGISTER_BROKER: never forwarded by the proxy.
    pub const UNREGISTER_BROKER: i32 = 104;
    /// GET_ROUTEINFO_BY_TOPIC.
    pub const GET_ROUTEINFO_BY_TOPIC: i32 = 105;
    /// GET_BROKER_CLUSTER_INFO.
    pub const GET_BROKER_CLUSTER_INFO: i32 = 106;
    /// WIPE_WRITE_PERM_OF_BROKER: forwarded to every name server.
    pub const WIPE_WRITE_PERM_OF_BROKER: i32 = 205;
    pub(crate) const GET_PRODUCER_CONNECTION_LIST: i32 = 204;
    pub(crate) const GET_ALL_TOPIC_LIST_FROM_NAMESERVER: i32 = 206;
    /// DELETE_TOPIC_IN_NAMESRV: forwarded to every name server.
    pub const DELETE_TOPIC_IN_NAMESRV: i32 = 216;
    /// GET_SYSTEM_TOPIC_LIST_FROM_NS: the response contains one broker address.
    pub const GET_SYSTEM_TOPIC_LIST_FROM_NS: i32 = 304;
    /// Asks a broker to push a stored message to one consumer.
    pub(crate) const CONSUME_MESSAGE_DIRECTLY: i32 = 309;
    /// SEND_MESSAGE_V2: uses one-letter ext field names.
    pub const SEND_MESSAGE_V2: i32 = 310;
    /// GET_KVLIST_BY_NAMESPACE: has no side effects.
    pub const GET_KVLIST_BY_NAMESPACE: i32 = 219;
    /// UPDATE_NAMESRV_CONFIG: forwarded to every name server.
    pub const UPDATE_NAMESRV_CONFIG: i32 = 318;
    /// SEND_BATCH_MESSAGE: uses one-letter ext field names.
    pub const SEND_BATCH_MESSAGE: i32 = 320;
    /// QUERY_DATA_VERSION: sent only by brokers; never forwarded by the proxy.
    pub const QUERY_DATA_VERSION: i32 = 322;
    /// ADD_WRITE_PERM_OF_BROKER: forwarded to every name server.
    pub const ADD_WRITE_PERM_OF_BROKER: i32 = 327;
    /// Sent by clients since 5.3.2.
    pub(crate) const RECALL_MESSAGE: i32 = 370;
}

/// Response codes.
pub mod response {
    /// SUCCESS.
    pub const SUCCESS: i32 = 0;
    /// SYSTEM_ERROR: sync clients retry on another broker.
    pub const SYSTEM_ERROR: i32 = 1;
    /// SYSTEM_BUSY: a temporary failure. Java clients retry it since 5.3.0; C++ and Python clients
    /// always do.
    pub const SYSTEM_BUSY: i32 = 2;
    /// REQUEST_CODE_NOT_SUPPORTED.
    pub const REQUEST_CODE_NOT_SUPPORTED: i32 = 3;
    /// FLUSH_DISK_TIMEOUT: stored, but the disk flush was not confirmed in time.
    pub const FLUSH_DISK_TIMEOUT: i32 = 10;
    /// SLAVE_NOT_AVAILABLE: stored, but not replicated to a slave.
    pub const SLAVE_NOT_AVAILABLE: i32 = 11;
    /// FLUSH_SLAVE_TIMEOUT: stored, but the slave did not confirm in time.
    pub const FLUSH_SLAVE_TIMEOUT: i32 = 12;
    /// MESSAGE_ILLEGAL: a client error. Only C++ and Python clients retry it.
    pub const MESSAGE_ILLEGAL: i32 = 13;
    /// SERVICE_NOT_AVAILABLE: the broker is a slave, has a full disk or is shutting down.
    pub const SERVICE_NOT_AVAILABLE: i32 = 14;
    /// NO_PERMISSION.
    pub const NO_PERMISSION: i32 = 16;
    /// TOPIC_NOT_EXIST.
    pub const TOPIC_NOT_EXIST: i32 = 17;
    /// PULL_NOT_FOUND, PULL_RETRY_IMMEDIATELY and PULL_OFFSET_MOVED: a pull without messages.
    pub(crate) const EMPTY_PULLS: [i32; 3] = [19, 20, 21];
    /// QUERY_NOT_FOUND.
    pub const QUERY_NOT_FOUND: i32 = 22;
    /// SUBSCRIPTION_GROUP_NOT_EXIST.
    pub const SUBSCRIPTION_GROUP_NOT_EXIST: i32 = 26;
    /// Since 5.3.2, for an invalid queue id or topic name. Earlier brokers use [`SYSTEM_ERROR`].
    pub(crate) const INVALID_PARAMETER: i32 = 29;
    /// No consumer of the group is connected.
    pub(crate) const CONSUMER_NOT_ONLINE: i32 = 206;
    /// The queue of a static topic has moved to another broker (5.x).
    pub(crate) const NOT_LEADER_FOR_QUEUE: i32 = 501;
    /// The broker's LMQ quota is used up (since 5.5.0).
    pub(crate) const LMQ_QUOTA_EXCEEDED: i32 = 2017;
    /// Returned by a 5.x broker when a message cannot be recalled.
    pub(crate) const ILLEGAL_OPERATION: i32 = 604;

    /// Whether the response to a send means that the message is stored.
    pub(crate) fn is_stored(code: i32) -> bool {
        matches!(code, SUCCESS | FLUSH_DISK_TIMEOUT | SLAVE_NOT_AVAILABLE | FLUSH_SLAVE_TIMEOUT)
    }
}
