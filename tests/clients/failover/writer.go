// go-redis writes through failovers, and prints each key that was acknowledged.
// usage: writer go-redis-sentinel|go-redis-cluster PORT...
// It makes one client and keeps it. A write that fails is not repeated.
package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	redis "gopkg.in/redis.v5"
)

const writes = 10000
const pause = 20 * time.Millisecond
const mostRuns = 3

// go-redis 5.2.9 panics in this function if a Sentinel accepts its subscriber's connection and then resets it, as a dying process may.
const knownPanic = "(*StickyConnPool).removeUpstream"

// The writer runs in a child process, which is started again after the known panic and after nothing else.
func main() {
	if run := os.Getenv("WRITER_RUN"); run != "" {
		write(run)
		return
	}
	// The kernel kills the child when the thread that started it ends.
	runtime.LockOSThread()
	for run := 0; run < mostRuns; run++ {
		var errors strings.Builder
		child := exec.Command(os.Args[0], os.Args[1:]...)
		child.Env = append(os.Environ(), fmt.Sprint("WRITER_RUN=", run))
		child.Stdout, child.Stderr = os.Stdout, io.MultiWriter(os.Stderr, &errors)
		child.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if child.Run() == nil || !strings.Contains(errors.String(), knownPanic) {
			return
		}
	}
}

func write(run string) {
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
		key := fmt.Sprintf("%s:%s:%d", name, run, number)
		if err := client.Set(key, "v", 0).Err(); err != nil {
			fmt.Fprintln(os.Stderr, key, err)
		} else {
			fmt.Println(key)
		}
		time.Sleep(pause)
	}
}
