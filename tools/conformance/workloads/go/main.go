// Goroutines increment counters with GET and SET under redsync mutexes. No two hold one mutex.
// The script `applications` describes the protocol.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
)

const (
	goroutines = 6
	// Enough mutexes that the killed node leads some of them.
	mutexes = 12
	// redsync gives each request 5 % of the expiry, which must cover a failover.
	expiry = 2 * time.Minute
)

var (
	ctx  = context.Background()
	held [mutexes]atomic.Bool
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Panic(err)
	}
	return value
}

func expect[T comparable](what string, found, wanted T) {
	if found != wanted {
		log.Panicf("%s: expected %v, found %v", what, wanted, found)
	}
}

func counter(client *redis.Client, number int) int64 {
	value, err := client.Get(ctx, fmt.Sprint("counter:", number)).Int64()
	if err == redis.Nil {
		return 0
	}
	return must(value, err)
}

func increment(client *redis.Client, locks *redsync.Redsync, number int) {
	mutex := locks.NewMutex(fmt.Sprint("lock:", number), redsync.WithExpiry(expiry), redsync.WithTries(400))
	expect("error of Lock", mutex.Lock(), nil)
	expect("the mutex has another holder", held[number].Swap(true), false)
	value := counter(client, number)
	expect("Extend", must(mutex.Extend()), true)
	must(client.Set(ctx, fmt.Sprint("counter:", number), value+1, 0).Result())
	held[number].Store(false)
	expect("Unlock", must(mutex.Unlock()), true)
}

func main() {
	client := redis.NewClient(must(redis.ParseURL(os.Getenv("REDIS_URL"))))
	locks := redsync.New(goredis.NewPool(client))
	var inputEnded atomic.Bool
	var count atomic.Int64
	var group sync.WaitGroup
	for range goroutines {
		group.Go(func() {
			for !inputEnded.Load() {
				increment(client, locks, rand.IntN(mutexes))
				count.Add(1)
				fmt.Println("step")
			}
		})
	}
	must(io.Copy(io.Discard, os.Stdin))
	inputEnded.Store(true)
	group.Wait()

	var sum int64
	for number := range mutexes {
		sum += counter(client, number)
	}
	expect("sum of the counters", sum, count.Load())
	expect("locks left", len(must(client.Keys(ctx, "lock:*").Result())), 0)
	fmt.Println(sum, "critical sections did not overlap")
}
