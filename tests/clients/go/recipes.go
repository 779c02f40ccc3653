package main

import (
	"bufio"
	"context"
	"fmt"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

// BEGIN docs/guide/named-messages.md
func orderPlaced(producer rocketmq.Producer, topic, orderID string, placedAt time.Time) error {
	dueMs := placedAt.Add(30 * time.Minute).UnixMilli()
	message := primitive.NewMessage(topic, []byte("close "+orderID))
	message.WithProperty("__STARTDELIVERTIME", strconv.FormatInt(dueMs, 10))
	message.WithProperty("SCHEDULE_NAME", "payment-timeout:"+orderID)
	_, err := send(producer, message)
	return err
}

func orderPaid(producer rocketmq.Producer, topic, orderID string) (outcome, error) {
	message := primitive.NewMessage(topic, []byte("cancel"))
	message.WithProperty("SCHEDULE_NAME", "payment-timeout:"+orderID)
	message.WithProperty("SCHEDULE_MODE", "cancel")
	return send(producer, message)
}

// outcome is what has become of the message that a cancel names. Any other request gives unknown.
type outcome string

const (
	cancelled outcome = "CANCELLED"
	delivered outcome = "DELIVERED"
	unknown   outcome = "UNKNOWN"
)

func outcomeOf(queueOffset int64) outcome {
	switch queueOffset {
	case -101:
		return cancelled
	case -102:
		return delivered
	}
	return unknown
}

// send retries for 45 s, which outlasts a takeover.
func send(producer rocketmq.Producer, message *primitive.Message) (outcome, error) {
	deadlineMs := time.Now().UnixMilli() + 45_000
	mode := message.GetProperty("SCHEDULE_MODE")
	needsDueTime := mode != "cancel" && mode != "repeat"
	dueMs, err := strconv.ParseInt(message.GetProperty("__STARTDELIVERTIME"), 10, 64)
	if err != nil && needsDueTime {
		return unknown, fmt.Errorf("set __STARTDELIVERTIME: %w", err)
	}
	topic := message.Topic
	defer func() { message.Topic = topic }()
	backoffMs := int64(1_000)
	for {
		// Each send puts the producer's namespace in front of the topic.
		message.Topic = topic
		result, err := producer.SendSync(context.Background(), message)
		switch {
		case err == nil && result.Status == primitive.SendOK:
			return outcomeOf(result.QueueOffset), nil
		case err == nil:
			err = fmt.Errorf("unconfirmed: status %d", result.Status)
			// The message is held. Once it is due, every further attempt would arrive too.
			if needsDueTime && dueMs-5_000 < deadlineMs {
				deadlineMs = dueMs - 5_000
			}
		case strings.HasPrefix(err.Error(), "CODE: 604,"):
			return unknown, nil
		case strings.HasPrefix(err.Error(), "CODE: 13,"), strings.HasPrefix(err.Error(), "CODE: 16,"):
			return unknown, err
		}
		leftMs := deadlineMs - time.Now().UnixMilli()
		if leftMs <= 0 {
			return unknown, err
		}
		waitMs := backoffMs/2 + rand.Int63n(backoffMs/2)
		if waitMs > leftMs {
			waitMs = leftMs
		}
		time.Sleep(time.Duration(waitMs) * time.Millisecond)
		if backoffMs < 4_000 {
			backoffMs *= 2
		}
	}
}

// END docs/guide/named-messages.md

// startPolling registers a series. Repeating that is safe, so it retries until the result is confirmed.
func startPolling(producer rocketmq.Producer, topic, feedID string) error {
	message := primitive.NewMessage(topic, []byte("poll "+feedID))
	message.WithProperty("SCHEDULE_NAME", "poll:"+feedID)
	message.WithProperty("SCHEDULE_MODE", "repeat")
	message.WithProperty("SCHEDULE_REPEAT", "*/2 * * * * ?")
	message.WithProperty("SCHEDULE_ZONE", "Asia/Shanghai")
	_, err := send(producer, message)
	return err
}

func stopPolling(producer rocketmq.Producer, topic, feedID string) error {
	message := primitive.NewMessage(topic, []byte("cancel"))
	message.WithProperty("SCHEDULE_NAME", "poll:"+feedID)
	message.WithProperty("SCHEDULE_MODE", "cancel")
	_, err := send(producer, message)
	return err
}

// runRecipes calls the guide's recipes, as tests/clients/README.md describes.
func runRecipes(nameServers, topic string) error {
	resolver := primitive.NewPassthroughResolver(strings.Split(nameServers, ";"))
	namespace := ""
	if prefix, rest, found := strings.Cut(topic, "%"); found {
		namespace, topic = prefix, rest
	}
	sender, err := rocketmq.NewProducer(producer.WithNsResolver(resolver), producer.WithGroupName("go-"+topic),
		producer.WithNamespace(namespace))
	if err != nil {
		return err
	}
	if err := sender.Start(); err != nil {
		return err
	}
	fmt.Println("ready")
	input := bufio.NewScanner(os.Stdin)
	for input.Scan() {
		go func(words []string) {
			reply, err := callRecipe(sender, topic, words)
			if err != nil {
				reply = fmt.Sprintf("threw %q", err)
			}
			fmt.Println(reply)
		}(strings.Fields(input.Text()))
	}
	return input.Err()
}

func callRecipe(sender rocketmq.Producer, topic string, words []string) (string, error) {
	switch words[0] {
	case "orderPlaced":
		placedMs, err := strconv.ParseInt(words[2], 10, 64)
		if err != nil {
			return "", err
		}
		return "returned", orderPlaced(sender, topic, words[1], time.UnixMilli(placedMs))
	case "orderPaid":
		result, err := orderPaid(sender, topic, words[1])
		return "returned " + string(result), err
	case "startPolling":
		return "returned", startPolling(sender, topic, words[1])
	case "stopPolling":
		return "returned", stopPolling(sender, topic, words[1])
	case "sendWithoutDueTime":
		_, err := send(sender, primitive.NewMessage(topic, []byte(words[1])))
		return "returned", err
	}
	return "", fmt.Errorf("unknown method %s", words[0])
}
