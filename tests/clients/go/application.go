package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

// runApplication sends and consumes at the default settings. It prints the lines of operations/Application.java.
func runApplication(nameServers, topic string) error {
	resolver := primitive.NewPassthroughResolver(strings.Split(nameServers, ";"))
	receiver, err := rocketmq.NewPushConsumer(consumer.WithNsResolver(resolver), consumer.WithGroupName("consumers-go"))
	if err != nil {
		return err
	}
	if err := receiver.Subscribe(topic, consumer.MessageSelector{}, report); err != nil {
		return err
	}
	if err := receiver.Start(); err != nil {
		return err
	}
	sender, err := rocketmq.NewProducer(producer.WithNsResolver(resolver), producer.WithGroupName("shop"))
	if err != nil {
		return err
	}
	if err := sender.Start(); err != nil {
		return err
	}
	go repeatSend(sender, topic, "plain")
	repeatSend(sender, topic, "delayed")
	return nil
}

func report(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range messages {
		fmt.Println("consumed", strings.TrimSpace(message.GetKeys()), message.StoreTimestamp, time.Now().UnixMilli())
	}
	return consumer.ConsumeSuccess, nil
}

func repeatSend(sender rocketmq.Producer, topic, kind string) {
	for number := 0; ; number++ {
		key := fmt.Sprintf("go-%s-%d", kind, number)
		message := primitive.NewMessage(topic, []byte(key))
		message.WithProperty("KEYS", key)
		if kind == "delayed" {
			message.WithProperty("TIMER_DELAY_MS", "2000")
		}
		start := time.Now()
		result, err := sender.SendSync(context.Background(), message)
		confirmed := err == nil && result.Status == primitive.SendOK
		if !confirmed {
			fmt.Printf("error %s %q\n", key, fmt.Sprint(result, err))
		}
		fmt.Println("request", kind, key, start.UnixMilli(), time.Now().UnixMilli(), confirmed)
		time.Sleep(200*time.Millisecond - time.Since(start))
	}
}
