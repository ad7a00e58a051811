// Drives go-redis for checks.py, which describes the protocol.
//
//	driver HOST PORT [replicas]
package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/redis/go-redis/v9"
)

func scan(ctx context.Context, client *redis.ClusterClient) (string, error) {
	var lock sync.Mutex
	var keys []string
	err := client.ForEachMaster(ctx, func(ctx context.Context, node *redis.Client) error {
		found := node.Scan(ctx, 0, "", 0).Iterator()
		for found.Next(ctx) {
			lock.Lock()
			keys = append(keys, found.Val())
			lock.Unlock()
		}
		return found.Err()
	})
	return strings.Join(keys, " "), err
}

func run(ctx context.Context, client *redis.ClusterClient, command, key string) (any, error) {
	switch command {
	case "set":
		return client.Set(ctx, key, key, 0).Result()
	case "get":
		return client.Get(ctx, key).Result()
	case "primaries":
		var count atomic.Int32
		err := client.ForEachMaster(ctx, func(context.Context, *redis.Client) error {
			count.Add(1)
			return nil
		})
		return count.Load(), err
	case "count":
		return client.DBSize(ctx).Result()
	case "scan":
		return scan(ctx, client)
	}
	return nil, fmt.Errorf("unknown command %q", command)
}

func main() {
	seed := net.JoinHostPort(os.Args[1], os.Args[2])
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{seed}, ReadOnly: len(os.Args) > 3})
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		command, key, _ := strings.Cut(lines.Text(), " ")
		if reply, err := run(context.Background(), client, command, key); err != nil {
			fmt.Println("error", strings.ReplaceAll(err.Error(), "\n", " "))
		} else {
			fmt.Println("ok", reply)
		}
	}
}
