package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/relay/admission"
)

// checkMessages checks what publishing logical messages needs. Without REPLICATION_MESSAGE_PREFIX, it
// only checks that the outbox has none.
func (d *database) checkMessages(ctx context.Context) {
	emitters, err := migrations.Emitters(ctx, d.conn, d.outbox.Table)
	if err != nil {
		d.warn("emit function", err.Error())
		return
	}

	prefix := d.cfg.Replication.MessagePrefix
	if prefix == "" && len(emitters) > 0 {
		d.fail("messages", fmt.Sprintf("%s is installed, but REPLICATION_MESSAGE_PREFIX is not set: its messages would never be published", emitters[0].Name()),
			set("REPLICATION_MESSAGE_PREFIX=%s", emitters[0].Prefix), dropAdvice(emitters))
		return
	}

	err = d.outbox.CheckMessages(ctx, d.conn, d.server)
	if err == nil && (len(emitters) == 0 || emitters[0].Prefix == prefix) { // otherwise checkEmitFunction explains the refusal
		err = admission.CheckPrefix(ctx, d.conn, &d.outbox, d.server)
	}
	if err != nil {
		d.failWith("messages", err)
	}
	if err != nil || prefix == "" {
		return
	}

	d.ok("messages", "the relay publishes transactional messages with prefix %q", prefix)
	d.checkEmitFunction(ctx, emitters)
	d.checkEmitPrivileges(ctx, emitters)
	d.checkMessageSlot(ctx)
	d.checkMessageFailover(ctx)
	d.checkMessageWALLimit(ctx)
}

func dropAdvice(emitters []migrations.Emitter) Step {
	var signatures []string
	for _, e := range emitters {
		signatures = append(signatures, e.Signature)
	}
	return do("or, if nothing calls it: %s", sql("DROP FUNCTION %s", strings.Join(signatures, ", ")).Text)
}

// checkEmitFunction checks that outbox_emit was generated for the relay's prefix and the table's columns.
func (d *database) checkEmitFunction(ctx context.Context, emitters []migrations.Emitter) {
	const check = "emit function"
	if len(emitters) == 0 {
		d.warn(check, "is not installed, and writers that call pg_logical_emit_message directly lose events while the slot is missing", d.migrate(ctx)...)
		return
	}

	function := emitters[0].Name()
	prefix := d.cfg.Replication.MessagePrefix
	problem, err := migrations.EmitterProblem(ctx, d.conn, d.outbox.Table)
	switch {
	case emitters[0].Prefix != prefix:
		d.fail(check, fmt.Sprintf("%s emits with prefix %q instead of %q: its messages would never be published", function, emitters[0].Prefix, prefix),
			set("REPLICATION_MESSAGE_PREFIX=%s", emitters[0].Prefix), dropAdvice(emitters))
	case err != nil:
		d.warn(check, err.Error())
	case problem != "":
		d.warn(check, fmt.Sprintf("%s is outdated: %s", function, problem), d.migrate(ctx)...)
	default:
		d.ok(check, "%s emits with prefix %q", function, prefix)
	}
}

// checkEmitPrivileges checks who can execute pg_logical_emit_message. The relay cannot tell who wrote a
// message. It emits messages of its own, and outbox_emit runs as its owner, so both need the privilege.
func (d *database) checkEmitPrivileges(ctx context.Context, emitters []migrations.Emitter) {
	const check = "emit privilege"
	var overloads, owner string
	var public bool
	var allowed, ordinary []string

	// Both overloads have a fourth parameter since PostgreSQL 17. outbox_emit and the relay use the text overload.
	err := d.conn.QueryRow(ctx, `/* walrelay:emit-privileges */
WITH f AS (SELECT oid, proargtypes[2] = 'text'::regtype AS used FROM pg_proc
           WHERE proname = 'pg_logical_emit_message' AND pronamespace = 'pg_catalog'::regnamespace)
SELECT string_agg('pg_catalog.' || oid::regprocedure::text, ', ' ORDER BY oid), bool_or(has_function_privilege('public', oid, 'EXECUTE')),
       ARRAY(SELECT rolname::text FROM pg_roles r, f WHERE used AND has_function_privilege(r.oid, f.oid, 'EXECUTE')),
       ARRAY(SELECT DISTINCT rolname::text FROM pg_roles r, f WHERE NOT rolsuper AND has_function_privilege(r.oid, f.oid, 'EXECUTE') ORDER BY 1),
       (SELECT pg_get_userbyid(relowner)::text FROM pg_class WHERE oid = $1)
FROM f`, d.server.TableOID).Scan(&overloads, &public, &allowed, &ordinary, &owner)
	if err != nil {
		d.warn(check, err.Error())
		return
	}

	user := d.outbox.Database.User
	if len(emitters) > 0 {
		owner = emitters[0].Owner
	}

	grant := func(roles ...string) Step {
		return sql("GRANT EXECUTE ON FUNCTION %s TO %s", overloads, postgres.IdentList(slices.Compact(roles)))
	}

	switch {
	case len(emitters) > 0 && !slices.Contains(allowed, owner):
		d.fail(check, fmt.Sprintf("%s fails, because its owner %q cannot execute pg_logical_emit_message", emitters[0].Name(), owner), grant(owner))
	case !slices.Contains(allowed, user):
		d.warn(check, fmt.Sprintf("role %q cannot execute pg_logical_emit_message, with which the relay notes its position in the WAL", user), grant(user))
	case public:
		d.warn(check, "PUBLIC can execute pg_logical_emit_message, so any role that can connect to the database can forge events",
			do("as a superuser in this database, adding any other relay or tool that emits messages to the GRANT:"),
			grant(owner, user), sql("REVOKE EXECUTE ON FUNCTION %s FROM PUBLIC", overloads))
	case len(ordinary) == 0:
		d.ok(check, "only superusers can execute pg_logical_emit_message")
	default:
		d.ok(check, "only superusers and %s can execute pg_logical_emit_message", strings.Join(ordinary, ", "))
	}
}

// checkMessageSlot reports a slot that would not retain a message written now.
func (d *database) checkMessageSlot(ctx context.Context) {
	const (
		check       = "message slot"
		consequence = "the emit function raises an error, and messages that are emitted directly are lost"
	)

	stored, err := state.MessagesOf(&d.outbox).Read(ctx, d.conn, d.server)
	switch name := d.cfg.Replication.Slot; {
	case err != nil:
		d.warn(check, err.Error())
	case !d.status.Slot:
		d.warn(check, fmt.Sprintf("%q does not exist: until it does, %s", name, consequence), do("start the relay before the first writer"))
	case d.status.Lost():
		d.fail(check, fmt.Sprintf("%q is invalidated, and its unpublished messages cannot be recovered: until it is replaced, %s", name, consequence))
	case d.status.ConfirmedFlush == 0:
		d.warn(check, fmt.Sprintf("%q is still being created: until it is ready, %s", name, consequence), do("let the open write transactions end"))
	case stored.Slot != name:
		d.warn(check, fmt.Sprintf("no relay has read %q with this prefix: until one does, %s", name, consequence), do("start the relay before the first writer"))
	default:
		d.ok(check, "%q retains messages until they are published", name)
	}
}

// checkMessageFailover checks whether the slot, and with it the unpublished messages, would survive a failover.
func (d *database) checkMessageFailover(ctx context.Context) {
	const (
		check = "message failover"
		loss  = "a failover would lose the unpublished messages"
	)

	var standbys bool
	// A walsender without a database serves a physical standby or a backup.
	err := d.conn.QueryRow(ctx, `/* walrelay:has-standbys */
SELECT EXISTS (SELECT FROM pg_stat_replication JOIN pg_stat_activity a USING (pid) WHERE a.datid IS NULL)
    OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical') OR current_setting('synchronous_standby_names') <> ''`).Scan(&standbys)
	if err != nil {
		d.warn(check, err.Error())
		return
	}

	name := d.cfg.Replication.Slot
	s, err := slot.ReadSettings(ctx, d.conn, name)
	supported := d.server.Version >= 170000
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case s.Failover || supported && !d.status.Slot && d.cfg.Replication.Failover:
		d.ok(check, "messages survive a failover to a standby that has synchronized %q (sync_replication_slots)", name)
	case supported:
		fix := []Step{do("unless Patroni copies the slot to the standbys, set REPLICATION_FAILOVER=true")}
		if d.status.Slot {
			fix = append(fix, d.alterFailover(true))
		}
		d.warn(check, fmt.Sprintf("%q is not a failover slot, so %s", name, loss), fix...)
	case standbys:
		d.warn(check, "the server has standbys, but failover slots require PostgreSQL 17, so "+loss,
			do("upgrade, copy the slot to the standbys with Patroni or pg_failover_slots, or write rows instead of messages"))
	default:
		d.ok(check, "no standby is visible; with one, %s, because failover slots require PostgreSQL 17", loss)
	}
}

// checkMessageWALLimit states what max_slot_wal_keep_size means for messages. Either choice has a risk, so
// neither is a warning.
func (d *database) checkMessageWALLimit(ctx context.Context) {
	const (
		check = "message wal limit"
		loss  = "its unpublished messages are lost for good"
	)

	r, err := readCapacity(ctx, d.conn, d.cfg.Replication.Slot)
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case r.keep != "-1":
		d.ok(check, "if the slot retains more than %s of WAL (max_slot_wal_keep_size), PostgreSQL invalidates it and %s", r.keep, loss)
		d.todo(check, fmt.Sprintf("messages are lost if the relay falls more than %s of WAL behind", r.keep),
			do("size max_slot_wal_keep_size for the server's WAL during the longest outage, and alert on the slot's safe_wal_size"))
	case d.provider == azure:
		d.ok(check, "if Azure drops the slot to free the disk, %s", loss)
	default:
		d.ok(check, "the slot's WAL is not limited; if you set max_slot_wal_keep_size and the slot exceeds it, %s", loss)
	}
}
