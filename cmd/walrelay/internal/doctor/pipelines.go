package doctor

import (
	"cmp"
	"context"
	"errors"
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

// runAll checks a single relay, or each selected pipeline and discovered table. It then
// checks that they can run together. running is the result of observe.
func runAll(ctx context.Context, environ []string, selection string, running []Running, found func(Finding)) {
	all, warnings, err := config.LoadAll(environ)
	problems, _ := errors.AsType[config.Problems](err)
	if config.Single(all) || err != nil && len(all) == 1 && !all[0].Discovers() {
		c := checker{cfg: all[0].Config, found: found, alone: true, running: running}
		c.run(ctx, problems, warnings)
		return
	}

	c := &checker{found: found, part: Pipelines}
	var resolved supervisor.Resolved
	if err == nil {
		resolved = supervisor.Resolve(ctx, all, selection)
	}

	var checklist []Finding
	report := func(p config.Pipeline, f Finding) {
		if f.Status == ToDo {
			f.Pipeline = p.Name
			checklist = append(checklist, f)
			return
		}
		found(f.forPipeline(p.Name))
	}

	for _, configured := range all {
		own := slices.DeleteFunc(slices.Clone(resolved.Pipelines), func(p config.Pipeline) bool { return !config.Selects(configured.Name, p.Name) })
		if configured.Discovers() {
			checkTables(ctx, configured.Name, own, running, report)
		} else if len(own) > 0 {
			one := checker{cfg: configured.Config, found: func(f Finding) { report(configured, f) }, pipeline: configured.Name, pipelines: all, running: running}
			one.run(ctx, nil, nil)
		}
	}

	all = resolved.Pipelines
	for _, item := range mergeChecklists(checklist, len(all), selection != "") {
		found(item)
	}

	for _, text := range warnings {
		c.warn("environment", text)
	}

	for _, err := range problems {
		c.fail("environment", err.Error())
	}

	if err == nil {
		c.checkDiscovery(resolved)
	}

	c.checkCapacity(ctx, all)
}

func (c *checker) checkDiscovery(r supervisor.Resolved) {
	for _, err := range append(r.Errors, r.Problems...) {
		c.fail("tables", err.Error())
	}

	for _, text := range r.Warnings {
		c.warn("tables", text)
	}

	for _, p := range r.Missing {
		c.warn("tables", fmt.Sprintf("table %s does not exist, although its schema matches", p.Config.Outbox.Table),
			shell("%s migrate up", supervisor.Program(p.Name)))
	}

	if len(r.Pipelines) == 0 {
		c.fail("tables", "there is no table to check", do("check OUTBOX_TABLES and --pipeline"))
	} else if err := r.Pipelines[0].CheckCapacity(config.UsageOf(r.Pipelines)); err != nil {
		c.fail("tables", err.Error())
	}
}

// forPipeline labels f and rewrites its fix so that it applies to that pipeline only.
func (f Finding) forPipeline(name string) Finding {
	f.Pipeline = name
	f.Text = supervisor.Hints(name, f.Text)

	f.Fix = slices.Clone(f.Fix)
	for i, step := range f.Fix {
		switch step.How {
		case Shell:
			f.Fix[i].Text = supervisor.Command(name, step.Text)
		case Do:
			f.Fix[i].Text = supervisor.Hints(name, step.Text)
		case Set:
			f.Fix[i].Text = config.Override(name, step.Text)
		}
	}

	return f
}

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
