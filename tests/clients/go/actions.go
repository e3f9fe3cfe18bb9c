package main

import (
	"context"
	"errors"
	"log"
	"sync"
	"sync/atomic"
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

// request writes a key, and returns what it reads back.
func request(client redis.UniversalClient, key string) results {
	must(client.Set(ctx, key, key, time.Hour).Result())
	return results{"value": must(client.Get(ctx, key).Result())}
}

// count increments one counter from many goroutines. They start one after another, so that the pool opens
// connections, and asks for the master, while others are in use.
func count(client redis.UniversalClient, key string) results {
	const goroutines, callsEach = 20, 200
	var failed atomic.Int64
	var group sync.WaitGroup
	for range goroutines {
		group.Go(func() {
			for range callsEach {
				if err := client.Incr(ctx, key).Err(); err != nil {
					log.Print(err)
					failed.Add(1)
				}
			}
		})
		time.Sleep(5 * time.Millisecond)
	}
	group.Wait()
	return results{"calls": goroutines * callsEach, "failed": failed.Load(), "counter": must(client.Get(ctx, key).Int())}
}
