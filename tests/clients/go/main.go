// Runs go-redis clients. drivers.py describes the program's input and output.
package main

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/redis/go-redis/v9"
)

type clientSpec struct {
	Mode      string
	Addresses []string
	Settings  map[string]string
}

// message is a request. Only the action "open" has a client.
type message struct {
	ID          int
	Action, Key string
	Client      clientSpec
}

var clients = map[int]redis.UniversalClient{}

var actions = map[string]func(redis.UniversalClient, string) results{
	"use": use, "pipeline": pipeline, "request": request, "count": count,
}

// configure sets the durations that the settings name, and returns the options.
func configure[T any](options *T, settings map[string]string) *T {
	for name, value := range settings {
		reflect.ValueOf(options).Elem().FieldByName(name).Set(reflect.ValueOf(must(time.ParseDuration(value))))
	}
	return options
}

func open(spec clientSpec) redis.UniversalClient {
	switch spec.Mode {
	case "plain":
		return redis.NewClient(configure(&redis.Options{Addr: spec.Addresses[0]}, spec.Settings))
	case "cluster":
		return redis.NewClusterClient(configure(&redis.ClusterOptions{Addrs: spec.Addresses}, spec.Settings))
	case "sentinel":
		options := &redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: spec.Addresses}
		return redis.NewFailoverClient(configure(options, spec.Settings))
	}
	panic("unknown mode " + spec.Mode)
}

func answer(input message) (reply results) {
	defer func() {
		if cause := recover(); cause != nil {
			reply = results{"error": fmt.Sprint(cause)}
		}
	}()
	switch input.Action {
	case "open":
		clients[input.ID] = open(input.Client)
	case "close":
		must(0, clients[input.ID].Close())
		delete(clients, input.ID)
	default:
		return results{"result": actions[input.Action](clients[input.ID], input.Key)}
	}
	return results{"result": true}
}

func main() {
	replies := json.NewEncoder(os.Stdout)
	for requests := json.NewDecoder(os.Stdin); requests.More(); {
		var input message
		must(0, requests.Decode(&input))
		must(0, replies.Encode(answer(input)))
	}
}
