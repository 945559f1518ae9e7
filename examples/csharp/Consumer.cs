// Creates one invoice per order, even if Kafka redelivers the event. dotnet run Consumer.cs (.NET 10)
#:package Npgsql@10.*
#:package Confluent.Kafka@2.*
#:property PublishAot=false
using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;
using Confluent.Kafka;
using Npgsql;

const string Name = "billing-csharp";
const int Tries = 5;
const int RetrySeconds = 10;
const int PruneSeconds = 3600;
const string KeepIds = "30 days"; // longer than the topics' retention
var topics = Environment.GetEnvironmentVariable("TOPIC")!.Split(',');

using var stop = new CancellationTokenSource(); // the running event is finished first
void Stop(PosixSignalContext signal) { signal.Cancel = true; stop.Cancel(); }
using var sigterm = PosixSignalRegistration.Create(PosixSignal.SIGTERM, Stop);
using var sigint = PosixSignalRegistration.Create(PosixSignal.SIGINT, Stop);

await using var db = new NpgsqlConnection(Environment.GetEnvironmentVariable("NPGSQL"));
await db.OpenAsync();
using var consumer = new ConsumerBuilder<byte[], byte[]>(new ConsumerConfig {
    BootstrapServers = Environment.GetEnvironmentVariable("KAFKA_BROKERS"), GroupId = Name, EnableAutoOffsetStore = false, AutoOffsetReset = AutoOffsetReset.Earliest,
    IsolationLevel = IsolationLevel.ReadCommitted, SessionTimeoutMs = 6000, TopicMetadataRefreshIntervalMs = 5000 }).Build();
consumer.Subscribe(topics);
var retriedRow = 0L;
var retryAt = DateTime.MinValue;
var pruneAt = DateTime.MinValue;
while (!stop.IsCancellationRequested)
{
    if (DateTime.UtcNow >= pruneAt && await Command("select inbox_prune_consumer($1, $2::interval)", Name, KeepIds).ExecuteScalarAsync() is 0L)
        pruneAt = DateTime.UtcNow.AddSeconds(PruneSeconds);

    // Two retries for each record: new events keep flowing, and a busy key still catches up.
    for (var i = 0; i < 2 && DateTime.UtcNow >= retryAt && !stop.IsCancellationRequested; i++)
    {
        retriedRow = await RetryNext(retriedRow);
        if (retriedRow == 0) retryAt = DateTime.UtcNow.AddSeconds(RetrySeconds);
    }

    try
    {
        var record = consumer.Consume(retriedRow == 0 ? 1000 : 0);
        if (record is null || stop.IsCancellationRequested) continue;
        await Receive(record);
        consumer.StoreOffset(record); // only now may the client commit the offset
    }
    catch (ConsumeException error) when (!error.Error.IsFatal) { Console.WriteLine(error.Message); } // for example, the topic does not exist yet
}
consumer.Close(); // commits the offsets

// Keys and headers may be null or binary. PostgreSQL text must be UTF-8 without NUL.
static string? Text(byte[]? raw) => raw is null ? null : Encoding.UTF8.GetString(raw).Replace('\0', '\ufffd');

NpgsqlCommand Command(string sql, params object?[] values)
{
    var command = new NpgsqlCommand(sql, db); // joins the connection's open transaction
    foreach (var value in values) command.Parameters.Add(new() { Value = value ?? DBNull.Value });
    return command;
}

// Other types are skipped. Without a type header, the topic implies the type.
static bool Wanted(Event e) => (e.Headers.GetValueOrDefault("event_type") ?? e.Headers.GetValueOrDefault("ce_type")) is null or "OrderCreated";

async Task Invoice(Event e)
{
    if (!Wanted(e) || e.Payload is null) return; // a tombstone needs no invoice
    var order = JsonDocument.Parse(e.Payload).RootElement;
    await Command("insert into invoices values ($1::text, $2::numeric)",
        order.TryGetProperty("id", out var id) ? id.ToString() : e.Key, order.GetProperty("total").ToString()).ExecuteNonQueryAsync();
}

// Stores a failed event, which blocks its key. If that fails too, the process exits, and Kafka redelivers the event.
async Task SetAside(Event e, string reason)
{
    Console.WriteLine($"event {e.Id} is set aside: {reason}");
    await Command("select inbox_set_aside($1, $2, $3, $4::text, $5::bytea, $6::jsonb, $7)",
        Name, e.Id, e.Topic, e.Key, e.Payload, JsonSerializer.Serialize(e.Headers), reason.Replace('\0', ' ')).ExecuteNonQueryAsync();
}

async Task Process(Event e, int tries)
{
    for (var attempt = 1; ; attempt++)
    {
        try
        {
            await using var transaction = await db.BeginTransactionAsync(); // the claim and the effect commit together
            var claim = Command("select inbox_claim($1, $2, $3, $4::text, $5::text)", Name, e.Id, e.Topic, e.Key, e.Headers.GetValueOrDefault("outbox_source"));
            if (await claim.ExecuteScalarAsync() is true) await Invoice(e);
            await transaction.CommitAsync();
            return;
        }
        catch (Exception error)
        {
            var blocked = error is PostgresException { SqlState: "WR001" }; // an earlier event of its key has failed
            if (blocked || attempt == tries)
            {
                await SetAside(e, error.Message);
                return;
            }
            await Task.Delay(100 * attempt);
        }
    }
}

Task Receive(ConsumeResult<byte[], byte[]> record)
{
    var headers = new Dictionary<string, string?>();
    foreach (var header in record.Message.Headers) headers.TryAdd(header.Key, Text(header.GetValueBytes())); // the first value wins
    var id = new[] { "event_id", "ce_id", "id" }.Select(name => headers.GetValueOrDefault(name)).FirstOrDefault(value => !string.IsNullOrEmpty(value));
    var e = new Event(id ?? $"{record.Topic}/{record.Partition.Value}/{record.Offset.Value}", record.Topic, Text(record.Message.Key), record.Message.Value, headers);
    if (id is not null) return Process(e, Tries);
    return Wanted(e) ? SetAside(e, "the record has no event id") : Task.CompletedTask;
}

// Retries the next failed event after a row. Returns its row, or 0 at the end.
async Task<long> RetryNext(long after)
{
    await using var row = await Command("select *, event_id ~ ('^' || topic || '/[0-9]+/[0-9]+$') as lacks_id from inbox_next($1, $2)", Name, after).ExecuteReaderAsync();
    if (!await row.ReadAsync()) return 0;
    var (id, lacksId) = ((long)row["id"], (bool)row["lacks_id"]);
    var headers = JsonSerializer.Deserialize<Dictionary<string, string?>>(row["headers"] as string ?? "{}")!;
    var e = new Event((string)row["event_id"], (string)row["topic"], row["key"] as string, row["payload"] as byte[], headers);
    await row.CloseAsync(); // frees the connection

    // Another topic may have another handler. Without an id, the event may be a duplicate.
    if (topics.Contains(e.Topic) && !lacksId) await Process(e, 1);
    return id;
}

record Event(string Id, string Topic, string? Key, byte[]? Payload, Dictionary<string, string?> Headers);
