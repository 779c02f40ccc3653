package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

// runCases is the driver of tests/clients/README.md, without rollbacks and check-backs.
func runCases(nameServer, topic string, cases []string) error {
	resolver := primitive.NewPassthroughResolver([]string{nameServer})
	receiver, err := rocketmq.NewPushConsumer(consumer.WithNsResolver(resolver), consumer.WithGroupName("consumers-"+topic))
	if err != nil {
		return err
	}
	if err := receiver.Subscribe(topic, consumer.MessageSelector{}, receiveCase); err != nil {
		return err
	}
	options := func(name string) []producer.Option {
		return []producer.Option{producer.WithNsResolver(resolver), producer.WithGroupName(name + topic), producer.WithInstanceName(name)}
	}
	plain, err := rocketmq.NewProducer(options("producers-")...)
	if err != nil {
		return err
	}
	transactions, err := rocketmq.NewTransactionProducer(commits{}, options("transactions-")...)
	if err != nil {
		return err
	}
	for _, start := range []func() error{receiver.Start, plain.Start, transactions.Start} {
		if err := start(); err != nil {
			return err
		}
	}
	for _, body := range cases {
		startMs := time.Now().UnixMilli()
		if err := sendCase(plain, transactions, primitive.NewMessage(topic, []byte(body)), startMs); err != nil {
			fmt.Println("failed", body, err)
		} else {
			fmt.Println("sent", body, startMs, time.Now().UnixMilli())
		}
	}
	select {}
}

func sendCase(plain rocketmq.Producer, transactions rocketmq.TransactionProducer, message *primitive.Message, startMs int64) error {
	fields := strings.Split(string(message.Body), ":")
	value, err := strconv.ParseInt(fields[2], 10, 64)
	if err != nil {
		return err
	}
	if fields[1] == "__STARTDELIVERTIME" || fields[1] == "TIMER_DELIVER_MS" {
		value += startMs
	}
	if fields[1] != "none" {
		message.WithProperty(fields[1], strconv.FormatInt(value, 10))
	}
	for _, pair := range fields[3:] {
		name, text, _ := strings.Cut(pair, "=")
		message.WithProperty(name, text)
	}
	switch fields[0] {
	case "commit":
		_, err = transactions.SendMessageInTransaction(context.Background(), message)
	case "batch":
		_, err = plain.SendSync(context.Background(), message, primitive.NewMessage(message.Topic, append([]byte("beside "), message.Body...)))
	default:
		_, err = plain.SendSync(context.Background(), message)
	}
	return err
}

func receiveCase(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	body := string(messages[0].Body)
	fmt.Println("received", body)
	if strings.HasPrefix(body, "fail:") {
		return consumer.ConsumeRetryLater, nil
	}
	return consumer.ConsumeSuccess, nil
}
