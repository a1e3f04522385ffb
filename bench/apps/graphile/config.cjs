// graphile-worker with its batching on. A worker with one slot claims one job at a time.
const slots = Number(process.env.BENCH_SLOTS);
const isSingle = slots === 1 && !process.env.BENCH_DRAIN;
const batching = {
  maxPoolSize: 25,
  localQueue: { size: Math.max(500, slots + 1) },
  completeJobBatchDelay: 0,
  failJobBatchDelay: 0,
};

module.exports = { worker: { taskDirectory: `${__dirname}/tasks`, ...(isSingle ? {} : batching) } };
