// The Node.js clients. See test_secured_cluster.py for what they print.
import { setTimeout } from "node:timers/promises";
import Redis from "ioredis";
import pg from "pg";
import postgres from "postgres";

const WRITE = "SELECT inet_server_port() AS port, pg_current_xact_id()";
const env = process.env;
const parts = { host: env.DB_HOST, port: env.DB_PORT, user: env.DB_USER, password: env.DB_PASSWORD, database: env.DB_NAME };

function ioredis(options) {
  const client = new Redis(env.REDIS_URL, options).on("error", (error) => console.error("ioredis", error.message));
  return async () => {
    await client.incr("writes");
    return (await client.info("server")).match(/tcp_port:(\d+)/)[1];
  };
}

function nodePostgres(options) {
  const pool = new pg.Pool(options).on("error", (error) => console.error("node-postgres", error.message));
  return async () => (await pool.query(WRITE)).rows[0].port;
}

function postgresJs() {
  const sql = postgres(`postgres://${env.DB_USER}:${env.DB_PASSWORD}@${env.DB_ADDRESS}/${env.DB_NAME}`);
  return async () => (await sql.unsafe(WRITE))[0].port;
}

const clients = {
  ioredis: ioredis({}),
  "ioredis/tls": ioredis({ tls: {} }), // This and node-postgres/tls verify with $NODE_EXTRA_CA_CERTS.
  "node-postgres": nodePostgres({ connectionString: env.DATABASE_URL }),
  "node-postgres/tls": nodePostgres({ ...parts, ssl: true }),
  "node-postgres/parts": nodePostgres(parts),
  "postgres.js/parts": postgresJs(),
};

await fetch(env.AWS_ENDPOINT_URL); // rejects unless the bucket's CA is in that file too

for (const [name, write] of Object.entries(clients)) {
  (async () => {
    for (;;) {
      await write().then((port) => console.log(name, String(port)), (error) => console.error(name, error.message));
      await setTimeout(1000);
    }
  })();
}
