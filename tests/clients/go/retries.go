package main

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
)

// runRetries fails every message until it is killed. The namespace may be empty.
func runRetries(nameServer, namespace, topic, group, maxRetries string) error {
	limit, err := strconv.ParseInt(maxRetries, 10, 32)
	if err != nil {
		return err
	}
	receiver, err := rocketmq.NewPushConsumer(
		consumer.WithNsResolver(primitive.NewPassthroughResolver([]string{nameServer})),
		consumer.WithNamespace(namespace),
		consumer.WithGroupName(group),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
		consumer.WithMaxReconsumeTimes(int32(limit)),
		consumer.WithConsumerOrder(os.Getenv("ORDERLY") != ""),
		consumer.WithCredentials(primitive.Credentials{AccessKey: os.Getenv("ACCESS_KEY"), SecretKey: os.Getenv("SECRET_KEY")}),
	)
	if err != nil {
		return err
	}
	if err := receiver.Subscribe(topic, consumer.MessageSelector{}, reportAndFail); err != nil {
		return err
	}
	if err := receiver.Start(); err != nil {
		return err
	}
	select {}
}

// reportAndFail prints "received" and the JSON of driver/Messages.java.
func reportAndFail(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range messages {
		line, err := json.Marshal(map[string]any{
			"topic":          message.Topic,
			"queueId":        message.Queue.QueueId,
			"queueOffset":    message.QueueOffset,
			"msgId":          message.MsgId,
			"uniqKey":        message.GetProperty(primitive.PropertyUniqueClientMessageIdKeyIndex),
			"offsetMsgId":    message.OffsetMsgId,
			"transactionId":  message.TransactionId,
			"bornTimestamp":  message.BornTimestamp,
			"storeTimestamp": message.StoreTimestamp,
			"arrivedMs":      time.Now().UnixMilli(),
			"reconsumeTimes": message.ReconsumeTimes,
			"flag":           message.Flag,
			"sysFlag":        message.SysFlag,
			"bodyLength":     len(message.Body),
			"bodySha256":     fmt.Sprintf("%x", sha256.Sum256(message.Body)),
			"properties":     message.GetProperties(),
		})
		if err != nil {
			return consumer.ConsumeRetryLater, err
		}
		fmt.Println("received", string(line))
	}
	if os.Getenv("ORDERLY") != "" {
		return consumer.SuspendCurrentQueueAMoment, nil
	}
	return consumer.ConsumeRetryLater, nil
}
