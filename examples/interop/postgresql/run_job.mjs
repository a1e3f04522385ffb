// Enqueue a dibs job on PostgreSQL with nothing but pg (npm install pg), wait for it, and print its result as JSON.
//
//     DATABASE_URL=postgresql://localhost/shop node run_job.mjs tasks.greet '{"name": "Ada"}'

import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";

const [task, args = "{}"] = process.argv.slice(2);
if (!task) throw new Error("usage: node run_job.mjs TASK [JSON-OBJECT]");

const client = new pg.Client({ connectionString: process.env.DATABASE_URL });
client.on("notice", (notice) => console.error(notice.message)); // dibs warns of a task that no worker has registered
await client.connect();

const { rows: [{ id }] } = await client.query("SELECT dibs.dibs_enqueue($1, $2) AS id", [task, args]);

// Poll outside a transaction: a worker sees the job only after the commit.
let job;
while (true) {
  // Without ::text, pg parses the result, and rounds integers above 2 ** 53.
  const { rows } = await client.query("SELECT status, result::text, reason, error FROM dibs.dibs_job($1)", [id]);
  job = rows[0] ?? { status: "unknown" };
  if (job.status !== "unfinished") break;
  await sleep(200);
}
await client.end();

if (job.status === "done") {
  console.log(job.result ?? "");
} else {
  console.error([`job ${id} is ${job.status}`, job.reason, job.error].filter(Boolean).join(": "));
  process.exitCode = 1;
}
