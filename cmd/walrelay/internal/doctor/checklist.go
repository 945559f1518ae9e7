package doctor

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/decoder"
	"walrelay/internal/commalist"
	"walrelay/outbox/identity"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// todo reports an open item of the checklist in docs/guide/production.md. The relay works without it, so
// it is neither a warning nor a failure. Its fix needs a decision, so it is prose, not a step to paste.
func (c *checker) todo(check, text string, fix ...Step) {
	c.found(Finding{Part: Production, Check: check, Status: ToDo, Text: text, Fix: fix})
}

// settingsChecklist reports the open items that the settings alone reveal.
func (c *checker) settingsChecklist() {
	hasAggregate := c.cfg.Outbox.Columns.AggregateType != decoder.None // without it, the advised topic cannot be built
	if r := c.cfg.Router; hasAggregate && r.Topic == "" && r.TopicMap == "" && r.Format != string(identity.Debezium) {
		c.todo("order", "by default each event type has its own topic, so the events of one aggregate are not ordered across types",
			do("choose the topics before there are consumers: ROUTER_TOPIC={service}.{aggregate} keeps that order"))
	}

	if c.cfg.Relay.AfterPublish == checkpoint.Mark && c.cfg.Relay.Retention == 0 {
		c.todo("retention", "the relay never deletes published rows, so the outbox table keeps growing",
			do("set OUTBOX_RETENTION to as long as you may need to replay, and apply walrelay migrate role again, %s", table.RoleNameAdvice))
	}
	if !c.cfg.Kafka.TLS.Enabled {
		c.todo("kafka tls", "connections to Kafka are not encrypted", do("use a TLS listener in KAFKA_BROKERS, and set KAFKA_TLS=true"))
	}

	if host, _, err := net.SplitHostPort(c.cfg.HTTP.Addr); err != nil || host == "localhost" || net.ParseIP(host).IsLoopback() {
		c.todo("metrics", fmt.Sprintf("HTTP_ADDR is %s, so Prometheus cannot scrape the relay from another host", c.cfg.HTTP.Addr),
			do("set HTTP_ADDR=:8080, and allow only trusted networks to reach it"))
	}
}

// connectionChecklist reports the open items of the PostgreSQL connection.
func (d *database) connectionChecklist() {
	conn := d.conn.PgConn()
	if conn.ParameterStatus("is_superuser") == "on" {
		d.todo("role", "the relay connects as a superuser", do("create a role with walrelay migrate role, and use it in DATABASE_URL"))
	}
	d.transportChecklist(conn.Conn())
}

// transportChecklist reports an unencrypted PostgreSQL connection. A local connection needs no TLS,
// and may lead to a proxy that adds it.
func (c *checker) transportChecklist(conn net.Conn) {
	_, encrypted := conn.(*tls.Conn)
	if remote, ok := conn.RemoteAddr().(*net.TCPAddr); ok && !encrypted && !remote.IP.IsLoopback() {
		c.todo("postgres tls", "connections to PostgreSQL are not encrypted", do("enable TLS on the server, and add sslmode=verify-full to DATABASE_URL"))
	}
}

// topicChecklist reports existing and future topics that are not replicated safely.
func (c *cluster) topicChecklist() {
	var single, unsynced []string
	for _, t := range c.checked {
		switch {
		case t.replicas == 1:
			single = append(single, t.name)
		case number(t.configs["min.insync.replicas"]) == 1:
			unsynced = append(unsynced, t.name)
		}
	}

	fix := do("use at least 3 brokers, and give each topic 3 replicas and min.insync.replicas=2")
	if len(single) > 0 {
		c.todo("replication", "one broker failure can lose events, because the replication factor is 1 for "+commalist.Join(single, maxListed), fix)
	}
	if len(unsynced) > 0 {
		c.todo("replication", "one broker failure can lose events, because min.insync.replicas is 1 for "+commalist.Join(unsynced, maxListed), fix)
	}
}

// auditChecklist reports the topics that the relay's user may not read.
func (c *cluster) auditChecklist(denied []string) {
	if len(denied) > 0 && c.cfg.Relay.AfterPublish != checkpoint.Delete { // which leaves no rows to audit
		c.todo("audit", "walrelay audit cannot read "+commalist.Join(denied, maxListed)+", so it could not find a missing event",
			do("grant the relay's user the Read ACL on the topics, or run audits as another user"))
	}
}

// mergeChecklists returns the open items of several pipelines. An item that all of them have is
// listed once, without a pipeline, unless they were selected from a larger set.
func mergeChecklists(items []Finding, pipelines int, selected bool) (merged []Finding) {
	count := make(map[string]int)
	for _, item := range items {
		count[item.Text]++
	}

	for _, item := range items {
		switch {
		case selected || count[item.Text] < pipelines:
			merged = append(merged, item.forPipeline(item.Pipeline))
		case !slices.ContainsFunc(merged, func(f Finding) bool { return f.Text == item.Text }):
			item.Pipeline = ""
			merged = append(merged, item)
		}
	}

	return merged
}

// tableChecklist reports what the relay cannot do yet, because of the table or the way it is used.
func (d *database) tableChecklist(ctx context.Context, deleter advice.Deleter) {
	if d.outbox.MessagePrefix != "" { // messages require keep, and are never polled
		return
	}

	if d.outbox.AfterPublish == checkpoint.Keep {
		when := ""
		if !state.PhaseOf(&d.outbox).HadLeader(ctx, d.conn, d.server) {
			when = "once a relay streams with the present settings, "
		}
		d.todo("keep", "with RELAY_AFTER_PUBLISH=keep there is no automatic recovery from a lost slot, no disk guard, no retention and no replay",
			do("%srun walrelay migrate mark as the table's owner, and roll out the settings that it prints", when))
	}

	if deleter == advice.Application {
		d.todo("deleted rows", "most rows are deleted without being marked as published: if that precedes publishing, a lost slot loses their events",
			do("stop deleting rows in the application, and let the relay delete them with OUTBOX_RETENTION"))
	}
}

// orderChecklist applies to WAL mode too, which reads the table at the first start and after losing its slot.
func (d *database) orderChecklist(ctx context.Context, sampled []advice.Warning) {
	if !d.tableUsable || d.outbox.MessagePrefix != "" {
		return
	}

	order, err := advice.Order(ctx, d.conn, &d.outbox, d.server, sampled)
	if err != nil {
		d.warn("order", err.Error())
	}
	if order != nil {
		d.todo("row order", order.Warning, do("%s", order.Then))
	}
}
