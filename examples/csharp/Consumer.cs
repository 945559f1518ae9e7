// Creates one invoice per order, even if Kafka redelivers the event. dotnet run Consumer.cs (.NET 10)
#:package Npgsql@10.*
#:package Confluent.Kafka@2.*
#:property PublishAot=false
using System.Text;
using System.Text.Json;
using Confluent.Kafka;
using Npgsql;

const string Name = "billing-csharp";
const int Tries = 5;
await using var source = NpgsqlDataSource.Create(Environment.GetEnvironmentVariable("NPGSQL")!);
using var consumer = new ConsumerBuilder<byte[], byte[]>(new ConsumerConfig {
    BootstrapServers = Environment.GetEnvironmentVariable("KAFKA_BROKERS"), GroupId = Name, EnableAutoOffsetStore = false, AutoOffsetReset = AutoOffsetReset.Earliest,
    IsolationLevel = IsolationLevel.ReadCommitted, SessionTimeoutMs = 6000, TopicMetadataRefreshIntervalMs = 5000 }).Build();
consumer.Subscribe(Environment.GetEnvironmentVariable("TOPIC")!.Split(','));
while (true)
{
    try
    {
        var record = consumer.Consume();
        await Process(record);
        consumer.StoreOffset(record); // only now may the client commit the offset
    }
    catch (ConsumeException error) when (!error.Error.IsFatal) { Console.WriteLine(error.Message); } // for example, the topic does not exist yet
}

// Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
static string? Text(byte[]? raw) => raw is null ? null : Encoding.UTF8.GetString(raw).Replace('\0', '\ufffd');

static NpgsqlCommand Command(NpgsqlConnection db, string sql, params object?[] values)
{
    var command = new NpgsqlCommand(sql, db); // joins the connection's open transaction
    foreach (var value in values) command.Parameters.Add(new() { Value = value ?? DBNull.Value });
    return command;
}

static async Task Invoice(NpgsqlConnection db, string? key, byte[]? payload)
{
    if (payload is null) return; // a tombstone needs no invoice
    var order = JsonDocument.Parse(payload).RootElement;
    await Command(db, "insert into invoices values ($1::text, $2::numeric)",
        order.TryGetProperty("id", out var id) ? id.ToString() : key, order.GetProperty("total").ToString()).ExecuteNonQueryAsync();
}

async Task Process(ConsumeResult<byte[], byte[]> record)
{
    var headers = new Dictionary<string, string?>();
    foreach (var header in record.Message.Headers) headers.TryAdd(header.Key, Text(header.GetValueBytes())); // the first value wins
    var type = headers.GetValueOrDefault("event_type") ?? headers.GetValueOrDefault("ce_type");
    if (type is not (null or "OrderCreated")) return; // skip other types; without a type header, the topic implies the type
    var id = new[] { "event_id", "ce_id", "id" }.Select(name => headers.GetValueOrDefault(name)).FirstOrDefault(value => !string.IsNullOrEmpty(value));
    var key = Text(record.Message.Key);
    var reason = "";
    for (var attempt = 1; attempt <= Tries; attempt++)
    {
        await using var db = await source.OpenConnectionAsync(); // throws if the database is down; after a restart, Kafka redelivers this event
        try
        {
            await using var transaction = await db.BeginTransactionAsync(); // the claim and the effect commit together
            var claim = Command(db, "select inbox_claim($1, $2::text, $3, $4::text, $5::text)", Name, id, record.Topic, key, headers.GetValueOrDefault("outbox_source"));
            if ((bool)(await claim.ExecuteScalarAsync())!) await Invoice(db, key, record.Message.Value);
            await transaction.CommitAsync();
            return;
        }
        catch (Exception error) { reason = error.Message.Replace('\0', ' '); }
        Console.WriteLine($"event {id}, attempt {attempt}: {reason}");
        await Task.Delay(100 * attempt);
    }
    // Dead-letter the event. Later events with its key then fail their claims and follow it.
    await using var other = await source.OpenConnectionAsync();
    await Command(other, "select inbox_set_aside($1, $2, $3, $4::text, $5::bytea, $6::jsonb, $7)", Name, id ?? $"{record.Topic}/{record.Partition.Value}/{record.Offset.Value}",
        record.Topic, key, record.Message.Value, JsonSerializer.Serialize(headers), reason).ExecuteNonQueryAsync();
}
