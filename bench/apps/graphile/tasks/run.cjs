// The job of bench/job.py, for jobs that take no time.
const fs = require("node:fs");

const file = fs.openSync(process.env.BENCH_RECORDS, "a");
const record = new BigUint64Array(4);

module.exports = ({ number }) => {
  const now = process.hrtime.bigint();
  record.set([BigInt(number), now, now, BigInt(process.pid)]);
  fs.writeSync(file, record);
};
