const { readFileSync } = require("fs");

exports.up = async (knex) => {
  for (const file of ["outbox.sql", "inbox.sql"]) {
    const sql = readFileSync(file, "utf8");
    await {{span "knex.raw"}};
  }
};

exports.down = () => {};
