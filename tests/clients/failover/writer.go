// go-redis writes through failovers, and prints each key that was acknowledged.
// usage: writer go-redis-sentinel|go-redis-cluster PORT...
// It makes one client and keeps it. A write that fails is not repeated.
package main

import (
	"fmt"
	"os"
	"time"

	redis "gopkg.in/redis.v5"
)

const writes = 10000
const pause = 20 * time.Millisecond

func main() {
	name := os.Args[1]
	var addresses []string
	for _, port := range os.Args[2:] {
		addresses = append(addresses, "127.0.0.1:"+port)
	}
	var client redis.Cmdable
	if name == "go-redis-cluster" {
		client = redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
	} else {
		client = redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "mymaster", SentinelAddrs: addresses})
	}
	for number := 0; number < writes; number++ {
		key := fmt.Sprintf("%s:%d", name, number)
		if err := client.Set(key, "v", 0).Err(); err != nil {
			fmt.Fprintln(os.Stderr, key, err)
		} else {
			fmt.Println(key)
		}
		time.Sleep(pause)
	}
}
