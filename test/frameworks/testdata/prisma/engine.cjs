// Prisma downloads its native engine from its own servers, so the tests use the WebAssembly engine of the npm package.
// Unlike the native one, that cannot read the catalog's types, and splits a migration at its semicolons.
const { PrismaPg } = require("@prisma/adapter-pg");
const { ColumnTypeEnum } = require("@prisma/driver-adapter-utils");
const { Pool } = require("pg");
const Result = require("pg/lib/result");

const asText = { 18: 25, 19: 25, 1003: 1009 }; // "char", name and name[]
const characters = new Set(); // the names of result columns of type "char"
const addFields = Result.prototype.addFields;
Result.prototype.addFields = function (fields) {
  fields.filter((field) => field.dataTypeID === 18).forEach((field) => characters.add(field.name));
  return addFields.call(this, fields.map((field) => ({ ...field, dataTypeID: asText[field.dataTypeID] ?? field.dataTypeID })));
};

class Adapter extends PrismaPg {
  async connect() {
    const connection = await super.connect();
    connection.executeScript = async (script) => void (await new Pool({ allowExitOnIdle: true }).query(script));

    const queryRaw = connection.queryRaw.bind(connection);
    connection.queryRaw = async (query) => {
      const result = await queryRaw(query);
      return { ...result, columnTypes: result.columnTypes.map((type, i) => (characters.has(result.columnNames[i]) ? ColumnTypeEnum.Character : type)) };
    };
    return connection;
  }
}

exports.withoutNativeEngine = (config) => ({
  ...config,
  engine: "js",
  adapter: async () => new Adapter({}),
  experimental: { ...config.experimental, adapter: true },
});
