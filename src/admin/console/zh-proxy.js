// The Simplified Chinese for the clauses of the proxy's own texts. A test compares them with its source.

export const zhProxy = {
  // How a message has ended, and the outcomes of changes.
  "a later message with the same name has replaced it": "它已被之后的同名消息替换",
  "the series has ended unless that message repeats too": "除非那条消息也是周期消息，否则该周期消息已终止",
  "its last occurrence was not sent": "它的最后一次触发没有发送",
  "it has expired, and was saved in expired/ to be delivered as a new message or discarded":
    "它已过期，并保存在 expired/ 中，可作为新消息投递或丢弃",
  "the whole series has ended": "整个周期消息已终止",
  "it may have been delivered": "它可能已经投递",
  "an attempt got no response, it was due when the proxy restarted or took it over, a forced redirect bypasses the journal, or `migrate` had reserved it":
    "某次投递没有收到响应、定时代理重启或接管时它已到期、强制重定向绕过了复制日志，或 `migrate` 已预留它",
  "migrated to {target}, which delivers it": "已迁移到 {target}，由对方投递",
  "no proxy can change it any more": "任何定时代理都无法再修改它",
  "transferred to the proxy at {target}": "已转移到定时代理 {target}",
  "send requests there": "请向该定时代理发送请求",
  "it was delivered, cancelled or transferred": "它已投递、取消或转移",
  "the history entry has expired or was lost in a crash": "历史记录已过期，或在崩溃中丢失",
  "in doubt: {target} has not confirmed its transfer": "归属待定：{target} 尚未确认它的转移",
  "see the handoff command": "请参阅 handoff 命令",
  "another request is changing or transferring it": "另一个请求正在修改或转移它",
  "a later send has replaced this series, and may still be running": "之后的一次发送已替换此周期消息，且可能仍在运行",
  "address it by its name": "请按名称指定它",
  "this is the outcome of {id}, a copy from a retried send": "这是 {id} 的结果，它是重试发送产生的副本",
  "it was delivered at {at}": "它已于 {at} 投递",
  "too late": "为时已晚",
  "a retry matches, but its original topic is unknown": "有一条消费重试匹配，但无法确定它的原主题",
  "other copies cancelled: {count}": "已取消的其他副本：{count}",
  "previewed messages that were delivered or cancelled since: {count}": "预览之后已投递或已取消的消息：{count}",
  "messages have moved between proxies meanwhile, so some may have been missed":
    "期间有消息在定时代理之间转移，因此可能有遗漏",
  "the series is paused, and skips this occurrence unless you resume it": "该周期消息已暂停，如不恢复，将跳过这次触发",
  "its topic is paused, so nothing arrives before {at}": "它的主题已暂停，{at} 之前不会投递",
  undecided: "结果未定",
  "a message with this key is being committed or accepted": "一条带有此 Key 的消息正在提交或接收",
  "a message that may match is withdrawn, but its journal has not confirmed the cancel yet":
    "一条可能匹配的消息已撤回，但它的复制日志尚未确认这次取消",
  "this proxy has withdrawn it, but a takeover can undo that until the journal has the cancel":
    "本定时代理已撤回它，但在复制日志记下这次取消之前，接管可能使它恢复",
  "a matching expired message is being queued for delivery": "一条匹配的过期消息正在加入投递队列",
  "a delivery is in flight, or the disk is busy": "有一次投递正在进行，或磁盘繁忙",
  "retry, or see `warnings` in /ready": "请重试，或查看 /ready 中的 `warnings`",
  "not found at the proxies that responded": "在已响应的定时代理上未找到",
  "no response from {address}": "{address} 没有响应",
  "no result from {proxies}": "{proxies} 没有返回结果",
  "the preview is incomplete": "预览不完整",

  // Why a message waits, and what a condition has observed.
  "the oldest was due at {at}": "最早的一条于 {at} 到期",
  "the topic was paused until {at}": "该主题此前一直暂停到 {at}",
  "most recently": "最近一次",
  "{size} are free": "剩余 {size}",
  "it is valid until {at}": "有效期至 {at}",
  "paused by {who} until {at}": "{who} 已将其暂停至 {at}",
  "paused by {who} until {at}: {rest}": "{who} 已将其暂停至 {at}：{rest}",
  "latest status of this topic and broker": "该主题和 Broker 的最新状态",
  "rate limited to {limit} per second": "已限流为每秒 {limit} 条",
  "rejects messages: {rest}": "拒绝了消息：{rest}",
  "its messages go to {broker}, which rejects them: {rest}": "它的消息发往 {broker}，但被拒绝：{rest}",
  "not writable for topic {topic}": "主题 {topic} 不可写",
  "restore its write permission or write queues": "请恢复它的写权限或写队列",
  "the name servers list no master with this name": "NameServer 中没有此名称的主节点",
  "the name server lists no broker": "NameServer 中没有任何 Broker",
  "{broker} has no master": "{broker} 没有主节点",
  "broker {broker} has no master": "Broker {broker} 没有主节点",
  "the broker has no master": "该 Broker 没有主节点",
  "if it is lost for good, run `{command}`": "如果它已永久丢失，请运行 `{command}`",
  "if it will not return under this name, run {command}": "如果它不会再以此名称恢复，请运行 {command}",
  "{to} is new, but its store could not be matched with that of {from}":
    "{to} 是新出现的，但无法确认它的存储就是 {from} 的存储",
  "if it replaces {from}, run {command}": "如果它取代了 {from}，请运行 {command}",
  "cannot connect to {address}": "无法连接 {address}",
  "connection to {address} closed": "与 {address} 的连接已关闭",
  "no response from {address} within {ms} ms": "{address} 在 {ms} 毫秒内没有响应",
  "the peer disconnected": "对方已断开连接",
  "reset by peer": "连接被对方重置",
  "timed out after {duration}": "{duration} 后超时",
  "the lookup's {seconds} s have passed": "查询已超过 {seconds} 秒",
  "most rejections are for the topics {topics}, from {clients}": "被拒绝的发送主要属于主题 {topics}，来自 {clients}",
  "most recently from client {client}": "最近一次来自客户端 {client}",
  "the proxy's clock is {seconds} s ahead": "定时代理的时钟快了 {seconds} 秒",

  // Journals.
  "journal {journal} on {broker} is not writable": "{broker} 上的复制日志 {journal} 不可写",
  "{owner} owns it": "它归 {owner} 所有",
  "the broker has not responded": "Broker 没有响应",
  "this proxy is waiting for its lease": "本定时代理正在等待租约",
  "if the broker is lost for good, use `redirect --force`": "如果该 Broker 已永久丢失，请使用 `redirect --force`",
  "Delayed sends are refused, and earlier messages are only on this disk":
    "延时消息的发送会被拒绝，之前的消息只存在于本机磁盘上",
  "This proxy cannot take over": "本定时代理无法接管",
  "Its messages are kept but are not delivered, and their cancels stay undecided":
    "它的消息会保留但不会投递，对它们的取消结果未定",
  "Its messages are delivered without a lease, so a standby may duplicate them":
    "它的消息在没有租约的情况下投递，备用定时代理可能重复投递",
  "They are only on this disk until they are evacuated to a peer": "在转移到对等定时代理之前，它们只存在于本机磁盘上",
  "the broker has no master, and {other} does not have its journal":
    "该 Broker 没有主节点，{other} 上也没有它的复制日志",
  "keep {broker} until these messages are delivered, or repeat the redirect with --permanent, which reassigns them to the journal on {to}":
    "请保留 {broker}，直到这些消息投递完毕；或加上 --permanent 再次重定向，把它们改派到 {to} 上的复制日志",
  "its messages are not recovered here": "它的消息尚未在本定时代理上恢复",
  "start the broker, or redirect it if it was renamed": "请启动该 Broker；如果它已改名，请重定向",
  "If it is lost for good and no proxy owns them, run `{command}`, which sets the standbys' copies aside":
    "如果它已永久丢失，且这些消息不归任何定时代理所有，请运行 `{command}`，这会隔离备用定时代理上的副本",
  "compaction and backfill are paused, and old entries may expire": "压缩和回填已暂停，旧条目可能过期",
  "loading is paused": "加载已暂停",
  "It is retired": "它已停用",
  "this standby is behind, so a takeover would be late": "此备用定时代理进度落后，接管会延迟",
  "the broker responds with code {code}": "Broker 返回错误码 {code}",
  "its slave is down or slow, or its disk is": "它的从节点或磁盘故障或过慢",
  "Requests are confirmed, but would not survive the loss of both the master and this proxy":
    "请求仍会被确认，但主节点和本定时代理同时丢失时无法保留",

  // Warnings about the target of a request.
  "no topic {topic} is known": "没有已知的主题 {topic}",
  "no topic {topic} is known to this proxy, but it may exist": "本定时代理不知道主题 {topic}，但它可能存在",
  "no name server has listed the topics": "还没有 NameServer 返回主题列表",
  "no broker {broker} was redirected": "Broker {broker} 没有被重定向",
  "The nearest name is {name}": "最接近的名称是 {name}",
  "Wildcards are not expanded": "通配符不会展开",
  "no broker {broker} is known": "没有已知的 Broker {broker}",
  "If it is a former name of {broker}, its journal is recovered from there, as `journal` will show":
    "如果它是 {broker} 以前的名称，它的复制日志会从那里恢复，可用 `journal` 查看",
  "The redirect applies to any messages that are held or imported for it": "重定向适用于为它保存或导入的所有消息",
  "broker {broker} is unknown or has no master": "Broker {broker} 未知或没有主节点",
  "no series with this topic and name was found": "未找到此主题和名称的周期消息",
  "it will start paused": "它注册后将处于暂停状态",
  "no series with this topic and name was paused": "此主题和名称的周期消息没有被暂停",
  "`status` lists those that are": "`status` 会列出已暂停的周期消息",
  "the topic was not paused": "该主题没有被暂停",
  "the topic was not paused, but it is limited to {limit} per second until `{command}`":
    "该主题没有被暂停，但已限流为每秒 {limit} 条，可用 `{command}` 解除",
  "the topic was not paused, and these series stay paused: {names}. Resume each by its name, as in `{command}`":
    "该主题没有被暂停，以下周期消息仍处于暂停状态：{names}。请按名称逐个恢复，例如 `{command}`",
  "the topic had no rate limit": "该主题没有限流",
  "the topic had no quota besides --max-pending": "除 --max-pending 外，该主题没有配额",
  "no parked message of the topic was found": "未找到该主题的搁置消息",
  "no saved expired message of the topic was found": "未找到该主题已保存的过期消息",

  // What a redirect does with a journal.
  "while the journal on {broker} can be written, its messages are reassigned to the target for good":
    "只要 {broker} 上的复制日志可写，它的消息就会永久改派给目标",
  "keep {broker} until `journal` shows none there": "请保留 {broker}，直到 `journal` 显示那里没有消息",
  "Otherwise they are delivered without a lease, and are only on their proxy's disk":
    "否则，这些消息会在没有租约的情况下投递，且只存在于所属定时代理的磁盘上",
  "A standby that still reaches {broker} can deliver them again, and cancels report `maybe`":
    "仍能连接 {broker} 的备用定时代理可能再次投递它们，取消的结果为 `maybe`",
  "the messages of {broker} are reassigned to the target for good": "{broker} 的消息会永久改派给目标",
  "keep {broker} until `journal` no longer lists it": "请保留 {broker}，直到 `journal` 不再列出它",
  "messages stay in the journal on {broker}, and are redirected only while it can be written":
    "消息仍留在 {broker} 上的复制日志中，只有该复制日志可写时才会重定向",
  "To remove {broker}, add --permanent": "要移除 {broker}，请加上 --permanent",
  "If it is down, add --force, which can duplicate messages": "如果它已宕机，请加上 --force，这可能造成消息重复",
  "held messages are redirected only if the target has the store of {broker}, and so its journal":
    "只有目标拥有 {broker} 的存储及其复制日志时，未结束的消息才会重定向",
  "Otherwise add --force, which can duplicate messages": "否则请加上 --force，这可能造成消息重复",

  // Rejected requests.
  due: "到期时间",
  for: "结束时间",
  from: "起始时间",
  client: "客户端",
  "must end in the future": "必须晚于当前时间",
  "give a duration such as 2h": "请填写时长，例如 2h",
  "is in the past": "该时间已经过去",
  "use 0s to deliver the message immediately": "要立即投递，请写 0s",
  "is {delay} ahead, but --max-delay allows only {max}": "该时间在 {delay} 之后，但 --max-delay 只允许 {max}",
  "must be from {first} to {last}": "必须在 {first} 到 {last} 之间",
  "must not be later than `{field}`": "不能晚于 `{field}`",
  "use DELETE to remove the rate limit, or pause the topic to stop delivery":
    "要取消限流请使用 DELETE，要停止投递请暂停主题",
  "must be from 1 to {max}": "必须在 1 到 {max} 之间",
  "has more than {max} bytes": "超过了 {max} 字节",
  "must differ from the source broker": "不能与源 Broker 相同",
  "the name servers list no other broker": "NameServer 中没有其他 Broker",
  "available brokers: {rest}": "可用的 Broker：{rest}",
  "nothing was changed": "未做任何修改",
  "cannot write steering.json": "无法写入 steering.json",
  "{count} series are paused, or were in the last 30 days":
    "已有 {count} 条周期消息处于暂停状态，或在最近 30 天内暂停过",
  "resume some of them": "请先恢复其中一部分",
  "that requires an operator's token": "这需要操作员的令牌",
  "must be an IP address, with or without a port": "必须是 IP 地址，可以带端口",
  "must have at most {count} bytes": "最多 {count} 字节",
  "must not contain a control character": "不能包含控制字符",
  "the token is not for the topic {topic}": "此令牌不适用于主题 {topic}",
  "add it in --admin-token-file": "请在 --admin-token-file 中添加",
  "this proxy is stopping": "本定时代理正在停止",
  "retry when it has stopped": "请在它停止后重试",

  // Exports and expired messages.
  "if it has stopped, export again": "如果它已停止，请重新导出",
  "no response from {proxies}, whose messages are missing": "{proxies} 没有响应，因此缺少其消息",
  "export again when `status` has no unanswered proxy": "请等 `status` 中所有定时代理都有响应后重新导出",
  "the export cannot continue, because a proxy has restarted or messages have moved between proxies":
    "有定时代理已重启，或有消息在定时代理之间转移，导出无法继续",
  "the export is incomplete, and has only the messages that could be read": "导出不完整，只包含能读取的消息",
  "start it again": "请重新开始",
  "the disk or a peer has not confirmed it; retry": "磁盘或其他定时代理尚未确认，请重试",

  // Why an undo has left out a message.
  skipped: "已跳过",
  rejected: "已拒绝",
  held: "已存在",
  restored: "已恢复",
  "it was delivered, or its application has cancelled it or used its name since":
    "它已投递，或应用此后取消了它或使用了它的名称",
  "its name was sent again, and that message was cancelled too": "它的名称又被发送过，且那条消息也已取消",
  "an operator's cancel is over 55 minutes old, so a later cancel by its application, as for a payment, may be forgotten":
    "操作员的取消已超过 55 分钟，应用之后的取消（例如因为付款）可能已没有记录",
  "the history no longer shows how it has ended, so it may have been delivered, or cancelled by its application":
    "历史记录中已没有它的结局，它可能已经投递，或已被应用取消",
  "If the consumer checks the business state, repeat with --again":
    "如果消费者会检查业务状态，请用命令加上 --again 重试",
  "a peer may hold these messages, or have cancelled them": "某个对等定时代理可能存有或已取消这些消息",
  "Retry when it responds": "请在它恢复响应后重试",
  "If it is gone for good, repeat with --ignore-peers": "如果它已永久下线，请用命令加上 --ignore-peers 重试",
  "its release cannot undo a cancel": "它的版本不支持撤销取消",
  "upgrade it": "请升级",
};

/** Clauses that the proxy puts together from several texts, or gets from the operating system. */
export const zhComposed = {
  "paused by a local operator until {at}": "本机操作员已将其暂停至 {at}",
  "paused by a local operator until {at}: {rest}": "本机操作员已将其暂停至 {at}：{rest}",
  "no topic {topic} is known, so this has no effect yet": "没有已知的主题 {topic}，因此暂时不起作用",
  "if it is lost for good, run `{command}` with a broker such as {brokers}, and add --force":
    "如果它已永久丢失，请运行 `{command}` 并加上 --force。可选的 Broker（英文原文）：{brokers}",
  "if it will not return under this name, run `{command}` with a broker such as {brokers}":
    "如果它不会再以此名称恢复，请运行 `{command}`。可选的 Broker（英文原文）：{brokers}",
  "it uses {percent}% of {limit}": "已使用配额 {limit} 的 {percent}%",
  "a team token cannot raise a quota, which is {quota} for this topic": "团队令牌不能提高配额，该主题的配额是 {quota}",
  "Connection refused (os error {code})": "连接被拒绝",
  "Connection timed out (os error {code})": "连接超时",
  "No route to host (os error {code})": "没有到主机的路由",
  "No space left on device (os error {code})": "磁盘空间不足",
};
