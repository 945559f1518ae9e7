package runner

import (
	"cmp"
	"context"
	"errors"
	"log/slog"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/migrations"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/runner/schema"
	"walrelay/runner/supervisor"
)

// Migration holds the flags of walrelay migrate up.
type Migration struct {
	Payload     string // type of the payload column: jsonb (the default for a new table), json, text or bytea
	Notify      bool   // create the trigger that wakes a polling relay
	Partitioned bool   // create the table with daily partitions
	HOT         bool   // create the table for HOT updates
	Functions   bool   // install or upgrade the SQL functions for producers and consumers
}

// Migrate does what walrelay migrate up does, for every pipeline and tenant, and logs the changes and the command's
// advice. It is safe to call repeatedly or concurrently. If a table fails, it continues, and returns all errors.
func Migrate(ctx context.Context, o Options) error {
	all := o.Internal.Pipelines
	if len(all) == 0 {
		return errNoSettings
	}

	resolved := supervisor.Resolve(ctx, all, "")
	errs := resolved.Errors
	for _, p := range append(resolved.Pipelines, resolved.Missing...) {
		if ctx.Err() != nil {
			return errors.Join(append(errs, ctx.Err())...)
		}
		errs = append(errs, p.Wrap(o.migrateTable(ctx, p)))
	}

	return errors.Join(append(errs, supervisor.RecordOwners(ctx, all, ""))...)
}

func (o Options) migrateTable(ctx context.Context, p config.Pipeline) (err error) {
	m, err := schema.Options(p.Config, p.Environ)
	if err != nil {
		return err
	}

	m.Payload = o.Migration.Payload
	m.Notify = o.Migration.Notify
	m.Partitioned = o.Migration.Partitioned
	m.HOT = o.Migration.HOT
	m.Functions = o.Migration.Functions
	m.OneOfMany = p.Discovered()

	conn, err := postgres.ConnectAdmin(ctx, p.Config.Database.URL)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()

	if m.OneOfMany {
		if err := schema.LimitLockWaits(ctx, conn); err != nil {
			return err
		}
	}

	log := cmp.Or(o.Log, slog.Default())
	if p.Name != "" {
		log = log.With("pipeline", p.Name)
	}

	steps, err := schema.Up(ctx, conn, p.Config, m, log)
	logSteps(log, steps)
	if err != nil {
		return err
	}

	if len(steps) > 0 && steps[0].Changed && !m.OneOfMany {
		logNewOutbox(ctx, log, conn, p.Config, m)
	}
	return logAdvice(ctx, log, conn, p.Config, m)
}

func logSteps(log *slog.Logger, steps []migrations.Step) {
	for _, s := range steps {
		if s.Changed {
			log.Info("migration applied", "migration", s.Name)
		}
		for _, note := range s.Notes {
			log.Info(note, "migration", s.Name)
		}
	}
}

func logNewOutbox(ctx context.Context, log *slog.Logger, conn *pgx.Conn, cfg config.Config, m migrations.Options) {
	if advice := schema.ServiceAdvice(conn, cfg); advice != "" {
		log.Info(advice)
	}
	if warning := schema.OtherTablesWarning(ctx, conn, m); warning != "" {
		log.Warn(warning)
	}
}

func logAdvice(ctx context.Context, log *slog.Logger, conn *pgx.Conn, cfg config.Config, m migrations.Options) error {
	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	if info, err := outbox.Describe(ctx, conn); err != nil { // the migration itself has succeeded
		log.Warn("cannot check whether the row ids are unique", "error", err)
	} else if warning, _ := outbox.AdviseUniqueKeys(info); warning != "" {
		log.Warn(warning, "remedy", "run "+outbox.Command("doctor"))
	}

	notes, err := migrations.ServerNotes(ctx, conn, m)
	for _, note := range notes {
		log.Warn("the server needs attention", "reason", note)
	}
	return err
}
