const run = require("../../../job.cjs");

module.exports = ({ call }) => run(call);
