// The Simplified Chinese texts of the conditions in src/api/status/codes.rs, by code.

/** @type {Record<string, {title: string, remedy: string}>} */
export const zhConditions = {
  starting: {
    title: "定时代理正在启动",
    remedy: "请等待它读完消息；进度见日志。",
  },
  stopping: {
    title: "定时代理正在关闭",
    remedy: "其客户端会切换到其他定时代理。",
  },
  "observe-mode": {
    title: "由于 --mode observe，定时代理不暂存任何消息",
    remedy: "延时消息会被立即转发。如需延时投递，请使用 --mode hold 重启。",
  },
  "too-many-clients": {
    title: "连接数过多，客户端被拒绝",
    remedy: "请将打开文件数上限提高到日志中给出的值，或增加定时代理。",
  },
  "broker-ports": {
    title: "部分 Broker 在定时代理上没有端口，路由请求被拒绝",
    remedy:
      "每个主从 Broker 都需要两个空闲端口。请扩大 --broker-ports 或调大 Chart 的 external.brokerPorts，然后重启定时代理。",
  },
  "proxy-protocol": {
    title: "连接因带有或缺少 PROXY 协议头而被拒绝",
    remedy: "请在 --proxy-protocol-from 中只列出发送该协议头的负载均衡器。被拒绝的地址见日志。",
  },
  "certificate-expiring": {
    title: "TLS 证书将在 14 天内过期，或已经过期",
    remedy: "请更新 --tls-cert 或 --upstream-tls-cert 中的证书；无需重启即可生效。",
  },
  settings: {
    title: "定时代理的配置与其集群、网络或对等定时代理不匹配",
    remedy: "请更正所指出的配置。运行 `check` 可查看完整报告。",
  },
  "clock-jumped": {
    title: "本机时钟发生跳变，定时代理正在等待 Broker 确认",
    remedy:
      "在此之前，它沿用跳变前的时间继续计时。请校正有误的时钟。如果有误的是 Broker 的时钟，也可以加上 --trust-clock 重启定时代理。",
  },
  "clock-ahead": {
    title: "发往 Broker {broker} 的消息要等到按它的时钟到期后才投递",
    remedy: "请校正有误的时钟。如果有误的是该 Broker 的时钟，也可以加上 --trust-clock 重启定时代理。",
  },
  "store-failed": {
    title: "磁盘写入失败，延时消息的发送被拒绝",
    remedy: "请修复或更换磁盘，然后重启定时代理。",
  },
  "disk-full": {
    title: "磁盘空间不足，延时消息的发送被拒绝",
    remedy: "请扩容磁盘、删除其他数据，或调低 --min-free。切勿删除数据目录中的文件。",
  },
  "disk-low": {
    title: "磁盘剩余空间已接近 --min-free",
    remedy: "请扩容磁盘或删除其他数据。切勿删除数据目录中的文件。",
  },
  "disk-slow": {
    title: "磁盘过慢，延时消息发送超时",
    remedy: "请降低该磁盘的其他负载，或将数据目录迁移到更快的磁盘。",
  },
  overloaded: {
    title: "定时代理过载，请求被拒绝",
    remedy:
      "请降低所列生产者的发送速率，为定时代理增加 CPU 或换用更快的磁盘，或把部分主题迁到另一个组。其他主题不受影响。",
  },
  "memory-full": {
    title: "--near-memory 已满，延时消息的发送被拒绝",
    remedy: "请调大 --near-memory 后重启定时代理，或增加定时代理。",
  },
  "sends-rejected": {
    title: "最近有合法的延时消息发送失败",
    remedy: "请排除最近一次失败的原因；其他失败见日志。",
  },
  "topic-quota": {
    title: "主题 {topic} 的待投递消息已达到配额的 90%",
    remedy:
      "达到 100% 后，该主题的延时消息会被拒绝，其消费重试则改用 Broker 的延时。请停止其生产者、取消消息，或提高配额：`quota {topic} MESSAGES`。",
  },
  "retry-delays-ignored": {
    title: "{topic} 的消费重试没有按 --retry-delays 执行",
    remedy: "请排除原因，或在 --retry-delays 的最前面加上 GROUP=off。",
  },
  "send-back-address": {
    title: "{topic} 的消费失败消息被直接发回 Broker",
    remedy:
      "这些消息会使用 Broker 的延时，外部消费者还可能丢失它们。请为 --advertise、--external-advertise 和 Broker 设置 IPv4 地址。",
  },
  "quota-exceeded": {
    title: "主题 {topic} 的配额已用完，延时消息被拒绝",
    remedy: "请停止其生产者并取消消息，或提高配额：`quota {topic} MESSAGES`。",
  },
  "series-expired": {
    title: "主题 {topic} 的周期消息有一次触发已过期，没有投递",
    remedy:
      "除非这是最后一次触发，周期消息会继续。可查看其执行记录：`find --topic {topic} --name NAME`，或立即触发一次：`run {topic} --name NAME`。",
  },
  "series-paused": {
    title: "主题 {topic} 有周期消息已暂停，其触发会被跳过",
    remedy: "可通过人工干预列表结束各项暂停。",
  },
  "series-duplicated": {
    title: "主题 {topic} 的一条周期消息存在两份，其触发可能送达两次",
    remedy: "请重新注册，这会替换两份副本。",
  },
  "overrides-not-writable": {
    title: "暂停、限速和重定向无法保存到 steering.json",
    remedy: "请修复数据目录的权限或磁盘，然后重新执行失败的命令。在此之前，接管以及重启后的投递可能会等待。",
  },
  "key-index-failed": {
    title: "Key 索引故障，查询、取消和延时事务消息被拒绝",
    remedy: "请根据日志排除故障。索引会自动重建，投递不受影响。",
  },
  damage: {
    title: "磁盘上发现损坏的记录",
    remedy:
      "文件名见日志。若未启用复制日志，请先用 `evacuate --to HOST:PORT` 将消息迁移到另一块磁盘上的定时代理。然后在完好的磁盘上用空目录重启；复制日志会在其中恢复消息。请保留旧目录，其中可能还有其他消息。",
  },
  "slots-set-aside": {
    title: "无法确定部分消息是否已取消，这些消息已被隔离",
    remedy: "请恢复所指出的文件，然后重启定时代理。",
  },
  "commits-open": {
    title: "有事务提交尚未完成",
    remedy: "请根据日志排除故障；提交会自动重试。",
  },
  "commits-set-aside": {
    title: "已提交但可能已取消的消息被隔离",
    remedy: "请用 `send --from FILE` 逐个恢复 undecided-commits/ 中的文件，或将其删除。",
  },
  "messages-expired": {
    title: "有文件保存着已过期而未投递的消息",
    remedy: "请先查看这些消息：`expired`。然后投递：`expired --deliver`，或丢弃：`expired --discard`。",
  },
  "handoff-in-doubt": {
    title: "迁移被中断，相关消息暂不投递",
    remedy:
      "请启动目标定时代理。如果它已永久丢失，或中断的是 migrate，请用 `handoff` 查看该次转移，再用 `handoff --owner OWNER` 把消息交给 source 或 target。",
  },
  "no-name-server": {
    title: "所有 NameServer 均无响应",
    remedy: "请检查 --namesrv 中的服务器。在此期间，客户端获得的是最后已知的路由。",
  },
  "address-server": {
    title: "地址服务器未返回可用的 NameServer 列表",
    remedy: "请检查 --namesrv 中的 URL。",
  },
  "wrong-cluster": {
    title: "数据目录可能属于另一个集群，因此不暂存也不投递消息",
    remedy: "请更正 --namesrv 或 --data-dir。如需将这些消息迁入本集群，请带 --adopt-store 启动一次。",
  },
  "no-broker": {
    title: "NameServer 中没有任何 Broker 主节点",
    remedy: "请启动 Broker，或更正 --namesrv。",
  },
  "broker-unreachable": {
    title: "无法连接 Broker {broker}",
    remedy:
      "请启动它，或确保定时代理能访问它的 brokerIP1。如果它已永久丢失，请强制重定向：`redirect {broker} NEW_BROKER --force`。启用复制日志时，这可能导致消息重复，或投递已取消的消息。",
  },
  "broker-failing": {
    title: "向 Broker {broker} 投递失败",
    remedy: "请检查它的负载、磁盘和日志，或重定向其消息：`redirect {broker} NEW_BROKER`。",
  },
  "broker-settings": {
    title: "Broker {broker} 的版本或配置需要关注",
    remedy: "运行 `check` 可查看完整报告。",
  },
  "account-rejected": {
    title: "有 Broker 拒绝定时代理的账号",
    remedy: "请更正 --access-key 和 --secret-key-file，或在日志指出的 Broker 上添加该账号。",
  },
  "topic-not-writable": {
    title: "主题 {topic} 在 Broker {broker} 上不可写",
    remedy: "请恢复它的写权限或写队列。",
  },
  "messages-rejected": {
    title: "Broker {broker} 拒绝主题 {topic} 的消息",
    remedy: "请排除故障，常见原因是主题被删除或缺少权限。这些消息会被重试，超过 --park-after 后被搁置。",
  },
  "messages-parked": {
    title: "主题 {topic} 发往 Broker {broker} 的消息已搁置",
    remedy: "请查看原因：`parked`。排除后等待每小时一次的重试，或立即重试：`redrive --topic {topic}`。",
  },
  "messages-late": {
    title: "主题 {topic} 发往 Broker {broker} 的消息逾期",
    remedy: "请检查 Broker 和定时代理的负载。",
  },
  "topic-paused": {
    title: "主题 {topic} 已暂停",
    remedy: "请等待暂停结束，或恢复该主题：`resume {topic}`。",
  },
  "rate-limited": {
    title: "主题 {topic} 的消息因限流而逾期",
    remedy: "如果耗时太长，请调高限流值：`rate {topic} PER_SECOND`，或解除限流：`rate {topic} off`。",
  },
  "peer-unreachable": {
    title: "对等定时代理 {peer} 未返回有效响应",
    remedy:
      "请启动它，并检查它的 --admin 地址和令牌。如果它已永久下线，请把它从 --peers 或 --group 中去掉，并运行 `peers --remove {peer}`。",
  },
  "shared-topic": {
    title: "取消和命名发送失败，因为某个非对等定时代理持有其主题的消息",
    remedy:
      "请把使用同一主题的所有定时代理放入同一个 --group 或 --peers 列表，或只保留一个，并对其余的执行 evacuate。如果另一个定时代理已永久停止，请用它的存储 ID 运行 `peers --remove STORE_ID`。",
  },
  "discovery-rejected": {
    title: "此定时代理无法查找非对等定时代理",
    remedy:
      "有 Broker 拒绝了查找。启用 ACL 时，查找需要有效的 --access-key；使用 ACL 2.0 时还需要集群的 Get 权限。在此之前，请确保使用同一主题的所有定时代理都在同一个 --group 或 --peers 列表中。",
  },
  "peer-settings": {
    title: "取消和命名发送可能无法到达对等定时代理 {peer}",
    remedy: "请更正所指出的内容：--peers、令牌文件、某项配置或对方的版本。运行 `check` 可查看完整报告。",
  },
  "journal-starting": {
    title: "定时代理尚未恢复其复制日志",
    remedy:
      "请等待；`journal` 可显示每个队列的状态。若无法复制对端的队列，可用 `journal --force-takeover NAME` 结束等待。",
  },
  "journal-taken-over": {
    title: "定时代理 {journal} 的消息正由其备用定时代理投递",
    remedy: "该定时代理恢复运行且能够存储消息后，会自动收回这些消息。",
  },
  "journal-unavailable": {
    title: "Broker {broker} 上的复制日志 {journal} 无法写入",
    remedy:
      "请保留数据目录并排除故障。如果该 Broker 已永久丢失，请在没有租约的情况下重定向其消息：`redirect {broker} NEW_BROKER --force`。这可能导致消息重复，或投递已取消的消息。",
  },
  "journal-standby-blocked": {
    title: "备用定时代理无法接管 Broker {broker} 上的复制日志 {journal}",
    remedy: "请排除故障，否则所有者故障时消息会逾期。",
  },
  "journal-load-paused": {
    title: "Broker {broker} 上的复制日志 {journal} 无法加载",
    remedy: "请排除故障，常见原因是磁盘空间或 --near-memory 不足；之后加载会继续。",
  },
  "journal-compaction-paused": {
    title: "Broker {broker} 上的复制日志 {journal} 已停止压缩",
    remedy: "请在旧条目过期前排除故障，常见原因是 Broker 的磁盘使用率过高。",
  },
  "journal-entries-expired": {
    title: "Broker {broker} 已删除复制日志 {journal} 的部分条目",
    remedy: "请保留数据目录。释放该 Broker 的磁盘空间，或调大它的 fileReservedTime。",
  },
  "journal-slave-down": {
    title: "Broker {broker} 的从节点或磁盘故障或过慢",
    remedy: "请将其恢复。在此之前，如果主节点和定时代理同时丢失，新消息也会丢失。",
  },
  "journal-not-replicated": {
    title: "Broker {broker} 未对复制日志做同步复制",
    remedy:
      "请以带从节点的 SYNC_MASTER 或 DLedger 方式运行它。在 5.x 上，SYNC_MASTER 仅在 inSyncReplicas=2 时等待从节点。如要保持该 Broker 不变，请去掉 --accept-async-replication=false。",
  },
  "journal-unprotected": {
    title: "Broker {broker} 上的复制日志 {journal} 缺少部分消息，它们只存在于一块磁盘上",
    remedy: "在此状况结束前请保留数据目录。刚启用 --journal 后短时间内出现属于正常现象。",
  },
  "journal-lag": {
    title: "Broker {broker} 上的复制日志 {journal} 滞后超过 5 秒",
    remedy: "请检查 Broker、网络和定时代理的磁盘。",
  },
  "journal-loss": {
    title: "Broker {broker} 上的复制日志 {journal} 丢失了条目，消息可能缺失",
    remedy: "请用原所有者的数据目录启动定时代理，或导入备份。然后运行 `journal --acknowledge-loss {journal}`。",
  },
  "journal-not-recovered": {
    title: "Broker {broker} 上的复制日志 {journal} 中的消息尚未恢复",
    remedy: "请启动该 Broker。如果它已改名，请重定向其消息：`redirect {broker} NEW_BROKER`。",
  },
  "journal-orphaned": {
    title: "Broker {broker} 上的复制日志 {journal} 没有所有者",
    remedy:
      "请启动它的定时代理或备用定时代理、将其名称加入 --standby-for，或用 `journal --drop {journal} --broker {broker}` 放弃它。",
  },
  "journal-invalid-entries": {
    title: "Broker {broker} 上的复制日志 {journal} 含有外来、伪造或无法读取的条目",
    remedy: "请检查谁在写入它的主题，然后运行 `journal --compact {journal}`。",
  },
  "journal-clock-skew": {
    title: "复制日志 {journal} 的所有者与备用定时代理的时钟不一致",
    remedy: "请在两台机器上运行 NTP。",
  },
  "journal-redirected": {
    title: "Broker {broker} 已被重定向，但复制日志 {journal} 在其上仍有消息",
    remedy: "请保留该 Broker，直到 `journal` 显示其上没有消息。",
  },
  "journal-set-aside": {
    title: "可能已被其他定时代理投递或取消的消息已被隔离",
    remedy: "请用 `import --again FILE` 从 journal/set-aside/ 恢复缺失的消息，然后删除这些文件。",
  },
  other: {
    title: "另一版本的对等定时代理报告了问题",
    remedy: "请在该定时代理上运行 `status`。",
  },
};
