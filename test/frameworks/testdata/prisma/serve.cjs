const { createInterface } = require("node:readline");
const { PrismaPg } = require("@prisma/adapter-pg");
const { PrismaClient } = require("./client");

// The test holds a transaction open on purpose.
const prisma = new PrismaClient({ adapter: new PrismaPg({}), transactionOptions: { maxWait: 60_000, timeout: 60_000 } });

{{code 4}}

createInterface({ input: process.stdin }).on("line", (line) => {
  const [id, status] = line.split(" ");
  changeStatus(id, status).then(() => console.log("committed " + status), (error) => console.log(error.message));
});
console.log("service ready");
