// The Go clients. See test_secured_cluster.py for what they print.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func goRedis() func() (string, error) {
	options, err := redis.ParseURL(os.Getenv("REDIS_URL"))
	if err != nil {
		log.Fatal(err)
	}
	client := redis.NewClient(options)
	return func() (string, error) {
		if err := client.Incr(ctx, "writes").Err(); err != nil {
			return "", err
		}
		info, err := client.InfoMap(ctx, "server").Result()
		return info["Server"]["tcp_port"], err
	}
}

func pgx() func() (string, error) {
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	return func() (port string, err error) {
		err = pool.QueryRow(ctx, "SELECT inet_server_port()::text, pg_current_xact_id()::text").Scan(&port, nil)
		return port, err
	}
}

func keepWriting(name string, write func() (string, error)) {
	for range time.Tick(time.Second) {
		if port, err := write(); err != nil {
			log.Println(name, err)
		} else {
			fmt.Println(name, port)
		}
	}
}

func main() {
	go keepWriting("go-redis", goRedis())
	keepWriting("pgx", pgx())
}
