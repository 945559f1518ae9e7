// Package schema migrates one outbox for the relay's settings. It is what walrelay migrate up and runner.Migrate have
// in common. Users may not rely on it.
package schema

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/config"
	"walrelay/migrations"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay"
	"walrelay/router"
)

// Options returns the options of the migrations for cfg, which was loaded from environ. The caller adds the flags.
func Options(cfg config.Config, environ []string) (migrations.Options, error) {
	name, err := outbox.ParseTable(cfg.Outbox.Table)
	if err != nil {
		return migrations.Options{}, err
	}

	variables := config.Variables(environ)
	o := migrations.Options{
		Table:           name,
		Columns:         cfg.Outbox.Columns,
		Publication:     cfg.Replication.Publication,
		Slot:            cfg.Replication.Slot,
		MessagePrefix:   cfg.Replication.MessagePrefix,
		Pending:         cfg.Outbox.Pending,
		Published:       cfg.Outbox.Published,
		Chosen:          variables["OUTBOX_TABLE"] != "",
		Polling:         cfg.Relay.Mode == relay.Polling,
		Retention:       cfg.Relay.Retention > 0,
		KeepDeadLetters: cfg.Relay.KeepDeadLetters,
	}
	if variables["RELAY_AFTER_PUBLISH"] != "" {
		o.After = cfg.Relay.AfterPublish
	}
	return o, nil
}

// LimitLockWaits keeps a locked table of OUTBOX_TABLES from blocking the migration of the later ones. DDL statements
// set their own timeout.
func LimitLockWaits(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, "SET lock_timeout = '2s'")
	return err
}

// Up applies the pending migrations. It also creates the publications of RELAY_SHARDS, for a relay that does not own
// the table, but changes neither the shard count nor an existing publication.
func Up(ctx context.Context, conn *pgx.Conn, cfg config.Config, o migrations.Options, log *slog.Logger) ([]migrations.Step, error) {
	if err := CheckDroppedState(ctx, conn, cfg); err != nil {
		return nil, err
	}

	steps, err := migrations.Up(ctx, conn, o)
	if err != nil || cfg.Relay.Shards < 2 || cfg.Relay.Mode == relay.Polling {
		return steps, err
	}

	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return steps, err
	}

	whole := setup.Slots(outbox)
	whole.Log = log
	return steps, whole.EnsureShardPublications(ctx, conn, cfg.Relay.Shards)
}

// CheckDroppedState refuses to recreate walrelay_state with RELAY_EXISTING_ROWS=skip. A relay would
// take the empty table for its first start, and skip the events that are pending by then. ORMs drop
// walrelay_migrations too, so only the publication and the published rows show that a relay has run.
func CheckDroppedState(ctx context.Context, conn *pgx.Conn, cfg config.Config) error {
	if cfg.Relay.ExistingRows != relay.SkipRows || cfg.Relay.AfterPublish == checkpoint.Keep {
		return nil
	}

	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	if err := outbox.Names.Resolve(ctx, conn, outbox.Table); err != nil {
		return err
	}

	found, err := state.For(outbox).ReadOwnTables(ctx, conn)
	if err != nil {
		return err
	}
	if found.State != 0 || !found.Publication {
		return nil
	}

	info, err := outbox.Describe(ctx, conn)
	if err != nil {
		return err
	}
	if info.TableOID == 0 {
		return nil
	}

	published, err := hasPublishedRows(ctx, conn, outbox, info)
	if postgres.IsPermissionDenied(err) { // migrating does not require SELECT
		return nil
	}
	if err != nil {
		return err
	}
	if !published {
		return nil
	}

	return fmt.Errorf("walrelay_state seems to have been dropped: it is missing, although table %s has a publication and published rows. "+
		"If it were recreated now, RELAY_EXISTING_ROWS=skip would apply again and discard the pending events.\n"+
		"Set RELAY_EXISTING_ROWS=publish for all relays and for this command. If no relay has ever run on the table, set it only for this command", outbox.Table)
}

// ServiceAdvice suggests ROUTER_SERVICE for a new outbox whose topics would be named after the database, or returns "".
func ServiceAdvice(conn *pgx.Conn, cfg config.Config) string {
	if cfg.Router.Service != "" {
		return ""
	}

	r, err := router.New(cfg.Router, (&table.Outbox{Database: conn.Config()}).DatabaseName())
	if err != nil || r.Service() == "" { // doctor and the relay report an unusable name
		return ""
	}
	return fmt.Sprintf("set ROUTER_SERVICE=%s for the relay, so that topic names do not depend on the name of the database", r.Service())
}

// OtherTablesWarning follows the creation of an outbox. If that has the default name, a deployment may have lost
// OUTBOX_TABLE. It returns "" if nothing suggests that.
func OtherTablesWarning(ctx context.Context, conn *pgx.Conn, o migrations.Options) string {
	if o.Chosen {
		return ""
	}

	tables, _ := state.PublishedTables(ctx, conn) // a failure only omits the warning
	tables = slices.DeleteFunc(tables, func(t outbox.Table) bool { return t == o.Table })
	if len(tables) == 0 {
		return ""
	}
	return fmt.Sprintf("OUTBOX_TABLE is unset, so table %s was created, but relays have published %s. If the variable was lost, "+
		"set it again, or nobody publishes the earlier table, and its slot retains WAL.", o.Table, table.FormatNames(tables))
}

// hasPublishedRows reports whether any row is marked as published. If none is, it reads the whole table.
func hasPublishedRows(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (found bool, err error) {
	err = conn.QueryRow(ctx, fmt.Sprintf("SELECT EXISTS (SELECT FROM %s WHERE (%s) IS NOT TRUE AND %s)",
		o.Table.SQL(), info.Model.PendingSQL(""), info.Model.OwnSQL(""))).Scan(&found)
	if err != nil {
		return false, fmt.Errorf("look for published rows: %w", err)
	}
	return found, nil
}
