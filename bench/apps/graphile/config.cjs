// graphile-worker with its batching on.
module.exports = {
  worker: {
    taskDirectory: `${__dirname}/tasks`,
    localQueue: { size: 500 },
    completeJobBatchDelay: 0,
    failJobBatchDelay: 0,
  },
};
