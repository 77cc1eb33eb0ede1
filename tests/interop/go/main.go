// What a user of Go's ZooKeeper client does, as test_languages.py orders it on the standard input. What came of it goes to the
// standard output, in words that all languages share: ../c/main.c does and says the same.
package main

import (
	"bufio"
	"fmt"
	"log"
	"os"
	"sort"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"
)

const (
	root     = "/go"
	session  = 6 * time.Second
	patience = 120 * time.Second // a bound against a hang
)

var (
	everyone = zk.WorldACL(zk.PermAll)
	events   = map[zk.EventType]string{
		zk.EventNodeCreated: "created", zk.EventNodeDeleted: "deleted",
		zk.EventNodeDataChanged: "changed", zk.EventNodeChildrenChanged: "child",
	}
	errorNames = map[string]string{
		zk.ErrNodeExists.Error(): "node exists", zk.ErrNoNode.Error(): "no node", zk.ErrBadVersion.Error(): "bad version",
		zk.ErrNotEmpty.Error(): "not empty", zk.ErrNoAuth.Error(): "not authenticated", zk.ErrInvalidACL.Error(): "invalid acl",
		zk.ErrNoChildrenForEphemerals.Error(): "no children for ephemerals",
		"unknown error: -2":                   "run time inconsistency", "unknown error: -6": "unimplemented",
	}
)

// client is a session that knows whether it has ever ended; the connection then begins another.
type client struct {
	*zk.Conn
	hasExpired atomic.Bool
}

func connect(hosts []string) *client {
	made := &client{}
	listen := func(event zk.Event) {
		if event.State == zk.StateExpired {
			made.hasExpired.Store(true)
		}
	}
	conn, _, err := zk.Connect(hosts, session, zk.WithEventCallback(listen), zk.WithLogInfo(false))
	must(err)
	made.Conn = conn
	eventually("it has a session", func() bool { return conn.State() == zk.StateHasSession })
	return made
}

func (c *client) has(path string) bool {
	found := false
	eventually("an answer", func() (answered bool) {
		var err error
		found, _, err = c.Exists(root + path)
		return err == nil
	})
	return found
}

func eventually(what string, condition func() bool) {
	for end := time.Now().Add(patience); !condition(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			log.Panicf("never: %s", what)
		}
	}
}

func must(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func name(err error) string {
	if err == nil {
		return "ok"
	}
	if known, ok := errorNames[err.Error()]; ok {
		return known
	}
	return err.Error()
}

func say(what string, found ...interface{}) {
	fmt.Printf("%s: %s", what, fmt.Sprintln(found...))
}

func fired(watch <-chan zk.Event) string {
	select {
	case event := <-watch:
		return events[event.Type] + " " + event.Path[len(root):]
	case <-time.After(patience):
		return "nothing"
	}
}

func nodes(c *client) {
	sayMade := func(what, made string, err error) {
		if err != nil {
			made = root + name(err)
		}
		say(what, made[len(root):])
	}
	create := func(what, path string, flags int32) {
		made, err := c.Create(root+path, []byte("one"), flags, everyone)
		sayMade(what, made, err)
	}
	create("persistent", "/a", 0)
	create("a second time", "/a", 0)
	create("without a parent", "/b/c", 0)
	create("ephemeral", "/e", zk.FlagEphemeral)
	create("under an ephemeral", "/e/c", 0)
	create("sequential", "/a/s-", zk.FlagSequence)
	create("ephemeral and sequential", "/a/s-", zk.FlagEphemeralSequential)
	made, err := c.CreateContainer(root+"/container", nil, zk.FlagContainer, everyone)
	sayMade("container", made, err)
	_, err = c.CreateTTL(root+"/ttl", nil, zk.FlagTTL, everyone, time.Minute)
	say("with a time to live", name(err))
	_, stat, err := c.Get(root + "/e")
	must(err)
	say("the ephemeral is mine", stat.EphemeralOwner == c.SessionID())
}

func versions(c *client) {
	set := func(what string, version int32) {
		stat, err := c.Set(root+"/a", []byte("two"), version)
		if err == nil {
			say(what, "version", stat.Version)
		} else {
			say(what, name(err))
		}
	}
	set("set at its version", 0)
	set("set at an old version", 0)
	set("set at any version", -1)
	data, stat, err := c.Get(root + "/a")
	must(err)
	say("get", string(data), "version", stat.Version, "children", stat.NumChildren)
	names, _, err := c.Children(root + "/a")
	must(err)
	sort.Strings(names)
	say("children", strings.Join(names, " "))
	_, _, err = c.Get(root + "/none")
	say("get nothing", name(err))
	say("delete at an old version", name(c.Delete(root+"/a", 0)))
	say("delete a parent", name(c.Delete(root+"/a", -1)))
	say("delete", name(c.Delete(root+"/e", 0)))
}

func watches(c, other *client) {
	_, _, data, err := c.GetW(root + "/a")
	must(err)
	_, _, children, err := c.ChildrenW(root + "/a")
	must(err)
	_, _, exists, err := c.ExistsW(root + "/a/new")
	must(err)
	_, err = other.Set(root+"/a", []byte("three"), -1)
	must(err)
	say("data watch", fired(data))
	_, err = other.Create(root+"/a/new", nil, 0, everyone)
	must(err)
	say("watch for a node to come", fired(exists))
	say("child watch", fired(children))
	_, _, data, err = c.GetW(root + "/a/new")
	must(err)
	must(other.Delete(root+"/a/new", -1))
	say("watch of what is deleted", fired(data))
}

func multi(c *client) {
	transaction := func(what string, operations ...interface{}) {
		results, err := c.Multi(operations...)
		said := []string{name(err)}
		for _, result := range results {
			said = append(said, name(result.Error))
		}
		say(what, strings.Join(said, ", "))
	}
	create := &zk.CreateRequest{Path: root + "/m", Data: []byte("m"), Acl: everyone}
	set := &zk.SetDataRequest{Path: root + "/m", Data: []byte("n"), Version: 0}
	check := &zk.CheckVersionRequest{Path: root + "/a", Version: 99}
	remove := &zk.DeleteRequest{Path: root + "/m", Version: 1}
	transaction("multi with a failing part", create, check, set)
	say("it did nothing", !c.has("/m"))
	transaction("multi", create, set, remove)
}

func access(c, other *client) {
	must(c.AddAuth("digest", []byte("user:secret")))
	_, err := c.Create(root+"/mine", []byte("mine"), 0, zk.DigestACL(zk.PermAll, "user", "secret"))
	must(err)
	_, err = other.Sync(root) // its server may not have the node yet
	must(err)
	_, _, err = other.Get(root + "/mine")
	say("read as a stranger", name(err))
	_, err = other.SetACL(root+"/mine", everyone, -1)
	say("set the acl as a stranger", name(err))
	_, err = other.Create(root+"/odd", nil, 0, []zk.ACL{{Perms: zk.PermAll, Scheme: "odd", ID: "x"}})
	say("an acl of no scheme", name(err))
	must(other.AddAuth("digest", []byte("user:secret")))
	data, _, err := other.Get(root + "/mine")
	say("read with the secret", string(data), name(err))
	acl, _, err := other.GetACL(root + "/mine")
	must(err)
	say("its acl", acl[0].Perms, acl[0].Scheme, acl[0].ID)
}

// player holds a lock, an ephemeral and a watch while its server dies.
type player struct {
	*client
	lock   *zk.Lock
	watch  <-chan zk.Event
	number int64
	next   chan *client
}

func hold(c *client, hosts []string) *player {
	holder := &player{client: c, lock: zk.NewLock(c.Conn, root+"/lock", everyone), number: c.SessionID(), next: make(chan *client)}
	must(holder.lock.Lock())
	_, err := c.Create(root+"/here", nil, zk.FlagEphemeral, everyone)
	must(err)
	_, _, holder.watch, err = c.GetW(root + "/a")
	must(err)
	go func() {
		for { // who loses the connection on the way to the lock starts over
			waiting := connect(hosts)
			if zk.NewLock(waiting.Conn, root+"/lock", everyone).Lock() == nil {
				holder.next <- waiting
				return
			}
			waiting.Close()
		}
	}()
	eventually("another waits for the lock", func() bool {
		names, _, err := c.Children(root + "/lock")
		return err == nil && len(names) == 2
	})
	say("connected to", c.Server())
	return holder
}

func (p *player) survive(other *client) {
	say("its ephemeral is there", p.has("/here"))
	say("its session continues", p.SessionID() == p.number)
	eventually("the other writes", func() bool {
		_, err := other.Set(root+"/a", []byte("four"), -1)
		return err == nil
	})
	say("its watch", fired(p.watch))
	select {
	case <-p.next:
		say("it has the lock", false)
	default:
		say("it has the lock", true)
	}
	eventually("it releases the lock", func() bool { return p.lock.Unlock() == nil })
	next := <-p.next
	say("the next one has it", true)
	next.Close()
}

func expire(c *client) {
	eventually("it is informed that its session is over", c.hasExpired.Load)
	say("paused for too long", "session expired")
	var made string
	eventually("it has another session", func() (done bool) {
		var err error
		made, err = c.Create(root+"/here", nil, zk.FlagEphemeral, everyone)
		return err == nil
	})
	say("with another session", made[len(root):])
}

func main() {
	hosts := strings.Split(os.Args[1], ",")
	c, other := connect(hosts), connect(hosts)
	_, err := c.Create(root, nil, 0, everyone)
	must(err)
	var holder *player
	orders := bufio.NewScanner(os.Stdin)
	for orders.Scan() {
		switch orders.Text() {
		case "calls":
			nodes(c)
			versions(c)
			watches(c, other)
			multi(c)
			access(c, other)
		case "hold":
			holder = hold(c, hosts)
		case "survive":
			holder.survive(other)
		case "expire":
			expire(c)
		case "close":
			c.Close()
			say("close", "ok")
		}
		fmt.Println("done", orders.Text())
	}
}
