// Places an order and appends its event in one transaction. dotnet run Service.cs 17 9.90 (.NET 10)
#:package Npgsql@10.*
#:property PublishAot=false
using System.Text.Json;
using Npgsql;

await using var source = NpgsqlDataSource.Create(Environment.GetEnvironmentVariable("NPGSQL")!);
await using var db = await source.OpenConnectionAsync();
await using var transaction = await db.BeginTransactionAsync(); // rolls back an uncommitted transaction
await using var order = new NpgsqlCommand("insert into orders values ($1, 'created')", db, transaction)
    { Parameters = { new() { Value = args[0] } } };
await order.ExecuteNonQueryAsync();
await using var append = new NpgsqlCommand(
    "insert into outbox (aggregate_type, aggregate_id, event_type, payload) values ('Order', $1, 'OrderCreated', $2::jsonb)", db, transaction)
    { Parameters = { new() { Value = args[0] }, new() { Value = JsonSerializer.Serialize(new { id = args[0], total = args[1] }) } } };
await append.ExecuteScalarAsync();
await transaction.CommitAsync();
