// What a user of C's ZooKeeper client does, as test_languages.py orders it on the standard input. What came of it goes to the
// standard output, in words that all languages share: ../go/main.go does and says the same. Its nodes lie under a chroot, /c.
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>
#include <arpa/inet.h>
#include <zookeeper/zookeeper.h>

enum { SESSION_MS = 6000, PATIENCE_S = 120, POLL_US = 20000, NAME_BYTES = 256 };

typedef struct {
    zhandle_t *zk;
    volatile int state;
} client;

typedef struct {
    volatile int type;
    char path[NAME_BYTES];
} watch;

static struct ACL_vector *everyone = &ZOO_OPEN_ACL_UNSAFE;

static void say(const char *what, const char *format, ...) {
    va_list found;
    va_start(found, format);
    printf("%s: ", what);
    vprintf(format, found);
    printf("\n");
    va_end(found);
}

static void must(int rc) {
    if (rc != ZOK) {
        fprintf(stderr, "%s\n", zerror(rc));
        abort();
    }
}

static void pause_once(int *count, const char *what) {
    if (++*count > PATIENCE_S * (1000000 / POLL_US)) {
        fprintf(stderr, "never: %s\n", what);
        abort();
    }
    usleep(POLL_US);
}

#define EVENTUALLY(what, condition) for (int count_ = 0; !(condition); pause_once(&count_, what)) {}

static void on_session(zhandle_t *zk, int type, int state, const char *path, void *context) {
    (void)zk, (void)path;
    if (type == ZOO_SESSION_EVENT) ((client *)context)->state = state;
}

static void on_watch(zhandle_t *zk, int type, int state, const char *path, void *context) {
    (void)zk, (void)state;
    if (type == ZOO_SESSION_EVENT) return;
    watch *seen = context;
    snprintf(seen->path, NAME_BYTES, "%s", path);
    seen->type = type;
}

static void connect_to(client *made, const char *where) {
    made->state = 0;
    made->zk = zookeeper_init(where, on_session, SESSION_MS, NULL, made, 0);
    if (made->zk == NULL) abort();
    EVENTUALLY("it has a session", made->state == ZOO_CONNECTED_STATE);
}

static const char *fired(watch *seen) {
    static char said[NAME_BYTES + 16];
    EVENTUALLY("the watch fires", seen->type != 0);
    const char *name = seen->type == ZOO_CREATED_EVENT ? "created" : seen->type == ZOO_DELETED_EVENT ? "deleted"
        : seen->type == ZOO_CHANGED_EVENT ? "changed" : seen->type == ZOO_CHILD_EVENT ? "child" : "something else";
    snprintf(said, sizeof said, "%s %s", name, seen->path);
    seen->type = 0;
    return said;
}

static void create(client *c, const char *what, const char *path, int mode) {
    char made[NAME_BYTES];
    int rc = zoo_create(c->zk, path, "one", 3, everyone, mode, made, sizeof made);
    say(what, "%s", rc == ZOK ? made : zerror(rc));
}

static void nodes(client *c) {
    char made[NAME_BYTES];
    struct Stat stat;
    create(c, "persistent", "/a", ZOO_PERSISTENT);
    create(c, "a second time", "/a", ZOO_PERSISTENT);
    create(c, "without a parent", "/b/c", ZOO_PERSISTENT);
    create(c, "ephemeral", "/e", ZOO_EPHEMERAL);
    create(c, "under an ephemeral", "/e/c", ZOO_PERSISTENT);
    create(c, "sequential", "/a/s-", ZOO_PERSISTENT_SEQUENTIAL);
    create(c, "ephemeral and sequential", "/a/s-", ZOO_EPHEMERAL_SEQUENTIAL);
    create(c, "container", "/container", ZOO_CONTAINER);
    int rc = zoo_create_ttl(c->zk, "/ttl", NULL, -1, everyone, ZOO_PERSISTENT_WITH_TTL, 60000, made, sizeof made);
    say("with a time to live", "%s", zerror(rc));
    must(zoo_exists(c->zk, "/e", 0, &stat));
    say("the ephemeral is mine", "%s", stat.ephemeralOwner == zoo_client_id(c->zk)->client_id ? "true" : "false");
}

static void set(client *c, const char *what, int version) {
    struct Stat stat;
    int rc = zoo_set2(c->zk, "/a", "two", 3, version, &stat);
    if (rc == ZOK) say(what, "version %d", stat.version);
    else say(what, "%s", zerror(rc));
}

static int by_name(const void *left, const void *right) {
    return strcmp(*(char *const *)left, *(char *const *)right);
}

static void versions(client *c) {
    char data[NAME_BYTES];
    int size = sizeof data;
    struct Stat stat;
    struct String_vector names;
    set(c, "set at its version", 0);
    set(c, "set at an old version", 0);
    set(c, "set at any version", -1);
    must(zoo_get(c->zk, "/a", 0, data, &size, &stat));
    say("get", "%.*s version %d children %d", size, data, stat.version, stat.numChildren);
    must(zoo_get_children(c->zk, "/a", 0, &names));
    qsort(names.data, names.count, sizeof *names.data, by_name);
    say("children", "%s %s", names.data[0], names.data[names.count - 1]);
    deallocate_String_vector(&names);
    size = sizeof data;
    say("get nothing", "%s", zerror(zoo_get(c->zk, "/none", 0, data, &size, &stat)));
    say("delete at an old version", "%s", zerror(zoo_delete(c->zk, "/a", 0)));
    say("delete a parent", "%s", zerror(zoo_delete(c->zk, "/a", -1)));
    say("delete", "%s", zerror(zoo_delete(c->zk, "/e", 0)));
}

static void watches(client *c, client *other) {
    char data[NAME_BYTES];
    int size = sizeof data;
    struct Stat stat;
    struct String_vector names;
    watch changed = {0}, children = {0}, exists = {0}, deleted = {0};
    must(zoo_wget(c->zk, "/a", on_watch, &changed, data, &size, &stat));
    must(zoo_wget_children(c->zk, "/a", on_watch, &children, &names));
    deallocate_String_vector(&names);
    if (zoo_wexists(c->zk, "/a/new", on_watch, &exists, &stat) != ZNONODE) abort();
    must(zoo_set(other->zk, "/a", "three", 5, -1));
    say("data watch", "%s", fired(&changed));
    must(zoo_create(other->zk, "/a/new", NULL, -1, everyone, ZOO_PERSISTENT, NULL, 0));
    say("watch for a node to come", "%s", fired(&exists));
    say("child watch", "%s", fired(&children));
    size = sizeof data;
    must(zoo_wget(c->zk, "/a/new", on_watch, &deleted, data, &size, &stat));
    must(zoo_delete(other->zk, "/a/new", -1));
    say("watch of what is deleted", "%s", fired(&deleted));
}

static void transaction(client *c, const char *what, int count, const zoo_op_t *operations) {
    zoo_op_result_t results[3];
    int rc = zoo_multi(c->zk, count, operations, results);
    say(what, "%s, %s, %s, %s", zerror(rc), zerror(results[0].err), zerror(results[1].err), zerror(results[2].err));
}

static void multi(client *c) {
    char made[NAME_BYTES];
    struct Stat stat;
    zoo_op_t operations[3];
    zoo_create_op_init(&operations[0], "/m", "m", 1, everyone, ZOO_PERSISTENT, made, sizeof made);
    zoo_check_op_init(&operations[1], "/a", 99);
    zoo_set_op_init(&operations[2], "/m", "n", 1, 0, &stat);
    transaction(c, "multi with a failing part", 3, operations);
    say("it did nothing", "%s", zoo_exists(c->zk, "/m", 0, &stat) == ZNONODE ? "true" : "false");
    zoo_set_op_init(&operations[1], "/m", "n", 1, 0, &stat);
    zoo_delete_op_init(&operations[2], "/m", 1);
    transaction(c, "multi", 3, operations);
}

static void on_proof(int rc, const void *context) {
    *(volatile int *)context = rc == ZOK ? 1 : -1;
}

static void prove(client *c, const char *secret) {
    volatile int proved = 0;
    must(zoo_add_auth(c->zk, "digest", secret, strlen(secret), on_proof, (const void *)&proved));
    EVENTUALLY("the server knows the secret", proved != 0);
}

static void on_synced(int rc, const char *path, const void *synced) {
    (void)path;
    must(rc);
    *(volatile int *)synced = 1;
}

static void catch_up(client *c) {
    volatile int synced = 0;
    must(zoo_async(c->zk, "/mine", on_synced, (const void *)&synced));
    EVENTUALLY("its server has caught up", synced != 0);
}

static void access_control(client *c, client *other) {
    char data[NAME_BYTES];
    int size = sizeof data;
    struct Stat stat;
    struct ACL odd = {ZOO_PERM_ALL, {"odd", "x"}};
    struct ACL_vector odds = {1, &odd}, acl;
    prove(c, "user:secret");
    must(zoo_create(c->zk, "/mine", "mine", 4, &ZOO_CREATOR_ALL_ACL, ZOO_PERSISTENT, NULL, 0));
    catch_up(other);
    say("read as a stranger", "%s", zerror(zoo_get(other->zk, "/mine", 0, data, &size, &stat)));
    say("set the acl as a stranger", "%s", zerror(zoo_set_acl(other->zk, "/mine", -1, everyone)));
    say("an acl of no scheme", "%s", zerror(zoo_create(c->zk, "/odd", NULL, -1, &odds, ZOO_PERSISTENT, NULL, 0)));
    prove(other, "user:secret");
    size = sizeof data;
    int rc = zoo_get(other->zk, "/mine", 0, data, &size, &stat);
    say("read with the secret", "%.*s %s", size, data, zerror(rc));
    must(zoo_get_acl(c->zk, "/mine", &acl, &stat));
    say("its acl", "%d %s %s", acl.data->perms, acl.data->id.scheme, acl.data->id.id);
    deallocate_ACL_vector(&acl);
}

// A lock as ZooKeeper's recipes page has it: whose node is the first has it, the others each watch the one before.
typedef struct {
    char node[NAME_BYTES];
    watch before;
} place;

static void queue_up(client *c, place *mine) {
    must(zoo_create(c->zk, "/lock/n-", NULL, -1, everyone, ZOO_EPHEMERAL_SEQUENTIAL, mine->node, NAME_BYTES));
    mine->before.type = 0;
}

static bool has_lock(client *c, place *mine) {
    struct String_vector names;
    struct Stat stat;
    char before[NAME_BYTES] = "";
    EVENTUALLY("it sees the queue", zoo_get_children(c->zk, "/lock", 0, &names) == ZOK);
    qsort(names.data, names.count, sizeof *names.data, by_name);
    for (int i = 0; i < names.count && strcmp(names.data[i], strrchr(mine->node, '/') + 1) < 0; i++)
        snprintf(before, sizeof before, "/lock/%s", names.data[i]);
    deallocate_String_vector(&names);
    return !*before || zoo_wexists(c->zk, before, on_watch, &mine->before, &stat) == ZNONODE;
}

static struct {
    int64_t session;
    place first, second;
    watch changed;
} held;

static void hold(client *c, client *other) {
    char data[NAME_BYTES], address[INET_ADDRSTRLEN];
    int size = sizeof data;
    struct Stat stat;
    struct sockaddr_in server;
    socklen_t length = sizeof server;
    held.session = zoo_client_id(c->zk)->client_id;
    must(zoo_create(c->zk, "/lock", NULL, -1, everyone, ZOO_PERSISTENT, NULL, 0));
    queue_up(c, &held.first);
    queue_up(other, &held.second);
    if (!has_lock(c, &held.first) || has_lock(other, &held.second)) abort();
    must(zoo_create(c->zk, "/here", NULL, -1, everyone, ZOO_EPHEMERAL, NULL, 0));
    must(zoo_wget(c->zk, "/a", on_watch, &held.changed, data, &size, &stat));
    if (zookeeper_get_connected_host(c->zk, (struct sockaddr *)&server, &length) == NULL) abort();
    say("connected to", "%s:%d", inet_ntop(AF_INET, &server.sin_addr, address, sizeof address), ntohs(server.sin_port));
}

static void survive(client *c, client *other) {
    struct Stat stat;
    int rc;
    EVENTUALLY("it is back", (rc = zoo_exists(c->zk, "/here", 0, &stat)) == ZOK || rc == ZNONODE);
    say("its ephemeral is there", "%s", rc == ZOK ? "true" : "false");
    say("its session continues", "%s", zoo_client_id(c->zk)->client_id == held.session ? "true" : "false");
    EVENTUALLY("the other writes", zoo_set(other->zk, "/a", "four", 4, -1) == ZOK);
    say("its watch", "%s", fired(&held.changed));
    say("it has the lock", "%s", has_lock(c, &held.first) && held.second.before.type == 0 ? "true" : "false");
    EVENTUALLY("it releases the lock", zoo_delete(c->zk, held.first.node, -1) == ZOK);
    fired(&held.second.before);
    say("the next one has it", "%s", has_lock(other, &held.second) ? "true" : "false");
}

int main(int count, char **arguments) {
    char order[NAME_BYTES], under[NAME_BYTES];
    client c, other;
    if (count != 2) return 2;
    const char *hosts = arguments[1];
    zoo_set_debug_level(ZOO_LOG_LEVEL_WARN);
    setvbuf(stdout, NULL, _IOLBF, 0);
    connect_to(&c, hosts);
    must(zoo_create(c.zk, "/c", NULL, -1, everyone, ZOO_PERSISTENT, NULL, 0));
    must(zookeeper_close(c.zk));
    snprintf(under, sizeof under, "%s/c", hosts);
    connect_to(&c, under);
    connect_to(&other, under);
    while (fgets(order, sizeof order, stdin) != NULL) {
        if (strcmp(order, "calls\n") == 0) {
            nodes(&c);
            versions(&c);
            watches(&c, &other);
            multi(&c);
            access_control(&c, &other);
        } else if (strcmp(order, "hold\n") == 0) {
            hold(&c, &other);
        } else if (strcmp(order, "survive\n") == 0) {
            survive(&c, &other);
        } else if (strcmp(order, "expire\n") == 0) {
            EVENTUALLY("it is informed that its session is over", c.state == ZOO_EXPIRED_SESSION_STATE);
            say("paused for too long", "%s", zerror(ZSESSIONEXPIRED));
            must(zookeeper_close(c.zk));
            connect_to(&c, under);
            create(&c, "with another session", "/here", ZOO_EPHEMERAL);
        } else if (strcmp(order, "close\n") == 0) {
            say("close", "%s", zerror(zookeeper_close(c.zk)));
        }
        printf("done %s", order);
    }
    return 0;
}
