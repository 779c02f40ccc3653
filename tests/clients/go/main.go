// The stock Go client under the command of a test: sends a few messages to a topic and ends. Its arguments are the address
// of a name server, a topic, and a delay in milliseconds for each message; its last one is also sent in a transaction. It signs
// with ACCESS_KEY and SECRET_KEY, if they are set. With the first argument "recipes", "application", "cases" or
// "retries", it runs that file instead.
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

// commits ends every transaction at once, and answers brokers that ask.
type commits struct{}

func (commits) ExecuteLocalTransaction(*primitive.Message) primitive.LocalTransactionState {
	return primitive.CommitMessageState
}

func (commits) CheckLocalTransaction(*primitive.MessageExt) primitive.LocalTransactionState {
	return primitive.CommitMessageState
}

func main() {
	rlog.SetLogLevel("error")
	var err error
	if os.Args[1] == "recipes" {
		err = runRecipes(os.Args[2], os.Args[3])
	} else if os.Args[1] == "application" {
		err = runApplication(os.Args[2], os.Args[3])
	} else if os.Args[1] == "cases" {
		err = runCases(os.Args[2], os.Args[3], os.Args[4:])
	} else if os.Args[1] == "retries" {
		err = runRetries(os.Args[2], os.Args[3], os.Args[4], os.Args[5], os.Args[6])
	} else {
		err = run(os.Args[1], os.Args[2], os.Args[3])
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(nameServer, topic, delayMs string) error {
	options := []producer.Option{
		producer.WithNsResolver(primitive.NewPassthroughResolver([]string{nameServer})),
		producer.WithGroupName("go-" + topic),
		producer.WithRetry(0),
	}
	if key := os.Getenv("ACCESS_KEY"); key != "" {
		account := primitive.Credentials{AccessKey: key, SecretKey: os.Getenv("SECRET_KEY")}
		options = append(options, producer.WithCredentials(account))
	}
	plain, err := rocketmq.NewProducer(options...)
	if err != nil {
		return err
	}
	if err := plain.Start(); err != nil {
		return err
	}
	defer plain.Shutdown()
	message := func(body string) *primitive.Message {
		return primitive.NewMessage(topic, []byte(body))
	}
	timed := func(body string) *primitive.Message {
		timed := message(body)
		timed.WithProperty("TIMER_DELAY_MS", delayMs)
		return timed
	}
	if _, err := plain.SendSync(context.Background(), message("go level").WithDelayTimeLevel(1)); err != nil {
		return err
	}
	if _, err := plain.SendSync(context.Background(), timed("go time")); err != nil {
		return err
	}
	if _, err := plain.SendSync(context.Background(), timed("go batch 1"), message("go batch 2")); err != nil {
		return err
	}
	group := producer.WithGroupName("go-transactions-" + topic)
	transactions, err := rocketmq.NewTransactionProducer(commits{}, append(options, group, producer.WithInstanceName("transactions"))...)
	if err != nil {
		return err
	}
	if err := transactions.Start(); err != nil {
		return err
	}
	defer transactions.Shutdown()
	// This client leaves the level on a half.
	for _, half := range []*primitive.Message{timed("go transaction"), message("go transaction with a level").WithDelayTimeLevel(1)} {
		if _, err := transactions.SendMessageInTransaction(context.Background(), half); err != nil {
			return err
		}
	}
	return nil
}
