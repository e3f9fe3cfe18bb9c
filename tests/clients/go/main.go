// Uses go-redis with its default retries, and prints the results as JSON.
//
// Usage: go-redis-app use|pipeline plain|cluster KEY_PREFIX ADDRESS
package main

import (
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

type results map[string]any

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

// use runs commands on each data type, a pipeline, a transaction, a script and a subscription.
func use(client redis.UniversalClient, prefix string) results {
	key := func(name string) string { return prefix + ":" + name }
	out := results{}

	must(client.Set(ctx, key("string"), "value", time.Hour).Result())
	out["string"] = must(client.Get(ctx, key("string")).Result())
	out["expires"] = must(client.TTL(ctx, key("string")).Result()) > time.Minute
	out["missing"] = errors.Is(client.Get(ctx, key("missing")).Err(), redis.Nil)
	lock := func() bool { return must(client.SetNX(ctx, key("lock"), "holder", time.Hour).Result()) }
	out["lock"] = []bool{lock(), lock()}

	must(client.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		pipe.HSet(ctx, key("hash"), "name", "tide")
		pipe.HIncrBy(ctx, key("hash"), "count", 2)
		pipe.ZAdd(ctx, key("sorted"), redis.Z{Score: 2.5, Member: "b"}, redis.Z{Score: 1, Member: "a"})
		pipe.RPush(ctx, key("list"), "first", "second")
		return nil
	}))
	out["hash"] = must(client.HGetAll(ctx, key("hash")).Result())
	out["sorted"] = must(client.ZRangeWithScores(ctx, key("sorted"), 0, -1).Result())
	out["popped"] = must(client.BLPop(ctx, 10*time.Second, key("list")).Result())[1]

	counter := key("counter")
	transaction := func(tx *redis.Tx) error {
		_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Incr(ctx, counter).Err() })
		return err
	}
	disturbed := func(tx *redis.Tx) error {
		must(client.IncrBy(ctx, counter, 10).Result())
		return transaction(tx)
	}
	out["committed"] = client.Watch(ctx, transaction, counter) == nil
	out["aborted"] = errors.Is(client.Watch(ctx, disturbed, counter), redis.TxFailedErr)
	script := redis.NewScript("return redis.call('INCRBY', KEYS[1], ARGV[1])")
	out["counter"] = must(script.Run(ctx, client, []string{counter}, 100).Int())

	subscription := client.Subscribe(ctx, key("channel"))
	must(subscription.Receive(ctx))
	must(client.Publish(ctx, key("channel"), "hello").Result())
	out["message"] = must(subscription.ReceiveTimeout(ctx, 10*time.Second)).(*redis.Message).Payload
	return out
}

// pipeline sends one pipeline: a write to a key that starts with "lock:", and two writes to other keys of that slot.
func pipeline(client redis.UniversalClient, prefix string) results {
	tag := "{" + prefix + "}"
	pipe := client.Pipeline()
	first := pipe.Set(ctx, "lock:"+tag, "holder", 0)
	increment, push := pipe.Incr(ctx, tag+"count"), pipe.RPush(ctx, tag+"jobs", "job")
	if _, err := pipe.Exec(ctx); err == nil {
		log.Panic("no command of the pipeline failed")
	}
	return results{"first": first.Err().Error(), "incremented": increment.Err() == nil, "pushed": push.Err() == nil}
}

func main() {
	scenario, mode, prefix, address := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	// A refusal can take the server's whole timeout, which must not end the wait for it.
	const timeout = 30 * time.Second
	var client redis.UniversalClient = redis.NewClient(&redis.Options{Addr: address, ReadTimeout: timeout})
	if mode == "cluster" {
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}, ReadTimeout: timeout})
	}
	run := map[string]func(redis.UniversalClient, string) results{"use": use, "pipeline": pipeline}[scenario]
	os.Stdout.Write(must(json.Marshal(run(client, prefix))))
}
