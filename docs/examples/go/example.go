package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"
)

func run(ctx context.Context, args []string) error {
	cluster, err := NewCluster()
	if err != nil {
		return err
	}
	switch {
	case len(args) == 3 && args[0] == "lock":
		steps, err := strconv.Atoi(args[2])
		if err != nil {
			return err
		}
		host, _ := os.Hostname()
		return cluster.WithLock(ctx, args[1], host, func(lock *Lock) error {
			for step := 0; step < steps; step++ {
				if err := lock.Check(); err != nil {
					return err
				}
				fmt.Printf("token %d, step %d\n", lock.Token, step)
				time.Sleep(time.Second) // Your work.
				if err := lock.Put(ctx, args[1]+"-result", fmt.Sprint("token ", lock.Token)); err != nil {
					return err
				}
			}
			return nil
		})
	case len(args) == 3 && args[0] == "elect":
		return cluster.WithLock(ctx, args[1], args[2], func(leadership *Lock) error {
			for leadership.Check() == nil {
				fmt.Println(args[2], "leads")
				time.Sleep(time.Second) // Your work.
			}
			return ErrLockLost
		})
	case len(args) == 2 && args[0] == "leader":
		return cluster.FollowQueue(ctx, args[1], func(candidates []Pair) bool {
			fmt.Println(append(candidates, Pair{Value: "nobody"})[0].Value)
			return true
		})
	case len(args) == 2 && args[0] == "config":
		return cluster.Follow(ctx, args[1], func(config []Pair) bool {
			var settings []string
			for _, pair := range config {
				settings = append(settings, pair.Key+"="+pair.Value)
			}
			fmt.Println(strings.Join(settings, " "))
			return true
		})
	}
	return errors.New("usage: lock NAME STEPS | elect NAME VALUE | leader NAME | config PREFIX")
}

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}
