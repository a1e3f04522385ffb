// The worker of BullMQ: node bullmq.cjs CONCURRENCY
const { Worker } = require("bullmq");
const run = require("../job.cjs");

new Worker("bench", (job) => run(job.data), {
  connection: { url: process.env.BENCH_URL },
  concurrency: Number(process.argv[2]),
}).on("error", console.error);
