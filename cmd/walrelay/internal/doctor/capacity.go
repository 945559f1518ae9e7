package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/postgres/slot"
	"walrelay/relay"
	"walrelay/runner/supervisor"
)

// streamConnections is the peak of ordinary connections of a streaming relay: one each for marking
// rows, row lookups, the reconciliation scan and progress writes. A polling relay has one.
const streamConnections = 4

// budget compares one PostgreSQL limit, such as max_replication_slots, with its current use and with
// what the pipelines on that server need in addition.
type budget struct {
	server, address     string
	host                provider
	check, name         string
	limit, used, needed int
	required            bool // some pipeline cannot fall back to polling
	raise               func(limit int) []Step
}

// connection is the result of connecting to one DATABASE_URL.
type connection struct {
	conn *pgx.Conn
	id   supervisor.Identity
	err  error
}

// extraNeeds is what several relays share. It is counted with the first of them.
type extraNeeds struct {
	connections int
	wakeSlot    bool // the temporary slot that wakes pooled tables, and its walsender
}

func (c *checker) checkCapacity(ctx context.Context, all []config.Pipeline) {
	var totals []budget
	claims := config.Claims{}
	servers := make(map[config.Database]*connection)
	pooled := make(map[string]int) // tables so far, by template
	for _, p := range config.Relays(all) {
		var extra extraNeeds
		srv := servers[p.Config.Database]
		if srv == nil {
			srv = new(connection)
			extra.connections = supervisor.SharedConnections
			srv.conn, srv.id, srv.err = supervisor.Connect(ctx, p.Config)
			servers[p.Config.Database] = srv
			if srv.err == nil {
				defer srv.conn.Close(ctx)
			}
		}

		if srv.err == nil {
			if err := claims.Add(p, srv.id.Server, srv.id.Database); err != nil {
				c.fail("environment", err.Error())
			}
		}

		if p.Pooled() { // the first tables stand for the workers, and the others need nothing
			template := strings.TrimSuffix(p.Name, p.Config.Outbox.Table)
			pooled[template]++
			extra.wakeSlot = pooled[template] == 1 && p.PollingReason != ""
			if pooled[template] > p.Config.Pipelines.PoolWorkers {
				continue
			}
		}

		var budgets []budget
		err := srv.err
		if err == nil {
			budgets, err = readBudgets(ctx, srv.conn, p, srv.id, extra)
		}
		if err != nil {
			c.skip("capacity", fmt.Sprintf("pipeline %s is not counted: %v", p.Name, err))
		}

		for _, b := range budgets {
			if i := slices.IndexFunc(totals, func(t budget) bool { return t.server == b.server && t.name == b.name }); i >= 0 {
				totals[i].needed += b.needed
				totals[i].required = totals[i].required || b.required
			} else {
				totals = append(totals, b)
			}
		}
	}

	for _, b := range totals {
		free := max(0, b.limit-b.used)
		text := fmt.Sprintf("%s: the pipelines need %d more, and %s leaves %d of %d", b.address, b.needed, b.name, free, b.limit)
		switch fix := b.raise(b.withSpare()); {
		case b.needed <= free:
			c.ok(b.check, "%s", text)
			c.checkSpare(b, b.host)
		case !b.required:
			c.warn(b.check, text+"; the rest would poll", fix...)
		default:
			// Some pipeline cannot fall back to polling, and the others may use up the capacity first.
			c.fail(b.check, text, fix...)
		}
	}
}

// capacitySQL reads the connection limits and their use, excluding its own connection. Walsenders do
// not count towards max_connections.
const capacitySQL = `/* walrelay:capacity */
WITH clients AS (
	SELECT datid, usesysid FROM pg_stat_activity
	WHERE datid IS NOT NULL AND usesysid IS NOT NULL AND pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_replication))
SELECT current_setting('max_connections')::int,
       (SELECT count(*) ` +
	`FROM clients) + current_setting('superuser_reserved_connections')::int + coalesce(current_setting('reserved_connections', true)::int, 0),
       CASE WHEN r.rolsuper THEN -1 ELSE r.rolconnlimit END, (SELECT count(*) FROM pg_stat_activity WHERE usesysid = r.oid AND pid <> pg_backend_pid()),
       CASE WHEN r.rolsuper THEN -1 ELSE d.datconnlimit END, (SELECT count(*) FROM pg_stat_activity WHERE datid = d.oid AND pid <> pg_backend_pid()),
       r.rolname::text, coalesce(to_regclass($1)::oid, 0)
FROM pg_roles r, pg_database d WHERE r.rolname = session_user AND d.datname = current_database()`

// readBudgets returns the limits that apply to one relay, with its own needs and the extra ones.
func readBudgets(ctx context.Context, conn *pgx.Conn, p config.Pipeline, id supervisor.Identity, extra extraNeeds) ([]budget, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	cfg := p.Config
	name, err := outbox.ParseTable(cfg.Outbox.Table)
	if err != nil {
		return nil, err
	}

	var server, role, db budget
	var user string
	var oid uint32
	if err := conn.QueryRow(ctx, capacitySQL, name.SQL()).
		Scan(&server.limit, &server.used, &role.limit, &role.used, &db.limit, &db.used, &user, &oid); err != nil {
		return nil, err
	}

	names := slot.NewShardNames(cfg.Replication.Slot, cfg.Replication.Publication, shard.All(cfg.Relay.Shards)[max(0, p.Shard-1)])
	nameErr := names.Resolve(ctx, conn, name)
	r, slotErr := readCapacity(ctx, conn, names.Slot())
	running, lockErr := leader.IsHeld(ctx, conn, oid)
	host, err := findProvider(ctx, conn)
	err = cmp.Or(nameErr, slotErr, lockErr, err)
	if err != nil {
		return nil, err
	}

	var all []budget
	add := func(b budget, check, name string, needed int) {
		b.server = id.Server
		b.address = strings.Join(postgres.Addresses(&conn.Config().Config), ", ")
		b.check = check
		b.name = name
		b.needed = needed
		b.host = host

		if check == "connections" || cfg.Relay.Mode == relay.WAL {
			b.required = needed > 0
		}
		if b.raise == nil {
			b.raise = func(limit int) []Step { return host.setting(name, strconv.Itoa(limit), true) }
		}
		if b.limit >= 0 {
			all = append(all, b)
		}
	}

	streams := cfg.Relay.Mode != relay.Polling
	wakes := extra.wakeSlot && !running
	senders := oneIf(streams && !r.active || wakes)
	if streams || extra.wakeSlot {
		add(budget{limit: r.maxSlots, used: r.slots}, "slots", slotsSetting, oneIf(streams && !r.slot || wakes))
		add(budget{limit: r.maxSenders, used: r.senders}, "walsenders", sendersSetting, senders)
	}

	connections := oneIf(!running) * (extra.connections + max(1, oneIf(streams)*streamConnections))
	role.raise = raiseConnectionLimit("ROLE", user)
	db.raise = raiseConnectionLimit("DATABASE", id.Database)
	add(server, "connections", "max_connections", connections)
	add(role, "connections", fmt.Sprintf("the limit of role %q", user), connections+senders)
	add(db, "connections", fmt.Sprintf("the limit of database %q", id.Database), connections+senders)
	return all, nil
}

func raiseConnectionLimit(kind, name string) func(int) []Step {
	return func(limit int) []Step {
		return []Step{sql("ALTER %s %s CONNECTION LIMIT %d", kind, postgres.Ident(name), limit)}
	}
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

const (
	slotsSetting   = "max_replication_slots"
	sendersSetting = "max_wal_senders"
)

// backupNeeds returns how much of a limit pg_basebackup takes by default: one walsender for the files, and a second
// with a temporary slot for the WAL. That also suffices for a new standby.
func backupNeeds(setting string) int {
	return map[string]int{slotsSetting: 1, sendersSetting: 2}[setting]
}

// checkSpare warns if the relays fit within a limit, but leave too little of it for a backup.
func (c *checker) checkSpare(b budget, host provider) {
	left := b.limit - b.used - b.needed
	needs := backupNeeds(b.name)
	if left < 0 || left >= needs {
		return
	}

	text := fmt.Sprintf("with all relays streaming, %s leaves %d of %d: pg_basebackup needs %d, and a standby 1", b.name, left, b.limit, needs)
	if b.address != "" {
		text = b.address + ": " + text
	}
	c.warn(b.check, text, host.setting(b.name, strconv.Itoa(b.withSpare()), true)...)
}

// withSpare returns the limit that has room for the relays and, if it limits replication, for a backup and a standby.
func (b budget) withSpare() int {
	needs := backupNeeds(b.name)
	return b.used + b.needed + needs + oneIf(needs > 0)
}
