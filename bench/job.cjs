// The job of job.py, for the queues on Node.js.
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

const file = fs.openSync(process.env.BENCH_RECORDS, "a");
const record = new BigUint64Array(4);

function write(number, start, end) {
  record.set([BigInt(number), start, end, BigInt(process.pid)]);
  fs.writeSync(file, record);
}

module.exports = async ([number, seconds]) => {
  const start = process.hrtime.bigint();
  if (seconds) {
    write(number, start, 0n);
    await sleep(1000 * seconds);
  }
  write(number, start, process.hrtime.bigint());
  return number;
};
