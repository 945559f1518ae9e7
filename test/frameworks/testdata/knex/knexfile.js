module.exports = { client: "pg", connection: { host: process.env.PGHOST } };
