package frameworks

import (
	"testing"

	"walrelay/test/integration/fixture"
)

const (
	python     = `"$LIBRARIES/bin/python" `
	hasVenv    = `python3 -c "import ensurepip"`
	pipInstall = `python3 -m venv "$LIBRARIES"; ` + python + `-m pip install -q -r "$MANIFEST"`
	manage     = python + "manage.py "
	alembic    = python + "-m alembic "
)

var django = stack{
	heading: "Django", project: "django", probe: hasVenv, manifest: "requirements.txt", install: pipInstall,
	migrate: manage + "makemigrations; " + manage + "migrate", serve: manage + "serve",
}

var sqlAlchemy = stack{
	heading: "SQLAlchemy", project: "sqlalchemy", probe: hasVenv, manifest: "requirements.txt", install: pipInstall,
	migrate: alembic + "upgrade head", serve: python + "serve.py",
}

func TestDjango(t *testing.T) {
	t.Run("recipe", func(t *testing.T) {
		s := newProject(t, django).startService(t)
		s.failConsumer(t, 1)
		consumer := s.start(t, s.service, "exec "+manage+"consume")
		consumer.await(t, "UNKNOWN_TOPIC_OR_PART")
		s.checkOrder(t)

		output, err := consumer.wait(t)
		if err == nil {
			t.Error("the consumer has reported success after a failure")
		}
		fixture.Contains(t, output, `violates check constraint "outage"`)
		s.start(t, s.service, "exec "+manage+"consume")
		s.checkConsumer(t)
		s.checkSelectIsNeeded(t)

		fixture.Contains(t, s.run(t, s.owner, manage+"makemigrations --check"), "No changes detected")
		fixture.Contains(t, s.run(t, s.owner, manage+"test"), "Ran 2 tests")
	})

	t.Run("after migrate up", func(t *testing.T) { checkMigrationAfterWalrelay(t, django) })
	t.Run("reversed and applied again", func(t *testing.T) {
		reversing := django
		reversing.migrate += "; " + manage + "migrate orders zero; " + manage + "migrate"
		checkMigrationAfterWalrelay(t, reversing)
	})
}

func TestSQLAlchemy(t *testing.T) {
	t.Run("recipe", func(t *testing.T) {
		s := newProject(t, sqlAlchemy).startService(t)
		s.checkOrder(t)
		s.checkClaims(t, python+"claim.py")
		s.run(t, s.service, python+"tombstone.py")
		if value := s.Events(t, 4)[3].Value; value != nil {
			t.Errorf("a payload of None is published as %q", value)
		}
		s.checkSelectIsNeeded(t)
		fixture.Contains(t, s.run(t, s.owner, alembic+"check"), "No new upgrade operations detected")
	})

	t.Run("without the lock", func(t *testing.T) { checkLockIsNeeded(t, sqlAlchemy, ", with_for_update=True") })
	t.Run("with a flush instead of FOR UPDATE", func(t *testing.T) {
		flushing := sqlAlchemy.with(edit{", with_for_update=True).status = status", ").status = status; session.flush()"})
		newProject(t, flushing).startService(t).checkOrder(t)
	})

	t.Run("without the filter", func(t *testing.T) {
		p := newProject(t, sqlAlchemy.with(edit{"include_object=include_object", ""}))
		p.run(t, p.owner, p.migrate)
		p.fails(t, p.owner, alembic+"check", "('remove_table', Table('outbox_dead_letter'", "('remove_column', None, 'outbox', Column('published_at'")
	})

	t.Run("a table of the service, after migrate mark", func(t *testing.T) {
		const model = "class Payment(Base):\n    __tablename__ = 'payments'\n    id: Mapped[str] = mapped_column(primary_key=True)\n    payload: Mapped[str]\n\n"
		p := newProject(t, sqlAlchemy.with(edit{"class OutboxEvent(Base):", model + "class OutboxEvent(Base):"}))
		p.run(t, p.owner, p.migrate)
		p.DB.Exec(t, "CREATE TABLE payments (id varchar PRIMARY KEY, payload varchar NOT NULL); ALTER TABLE payments OWNER TO "+p.owner)
		output := p.run(t, p.owner, `export DATABASE_URL=$ADMIN OUTBOX_TABLE=payments REPLICATION_PUBLICATION=payments ROUTER_TOPIC=payments
			export OUTBOX_COLUMN_EVENT_ID=- OUTBOX_COLUMN_AGGREGATE_TYPE=- OUTBOX_COLUMN_AGGREGATE_ID=- OUTBOX_COLUMN_EVENT_TYPE=-
			export ROUTER_FORMAT=debezium # only this format gets the column created_at
			walrelay migrate mark; walrelay migrate up`)
		fixture.Contains(t, output, "published_at, created_at, walrelay_order", "frameworks.md#other-migration-tools")
		p.expect(t, "0", "SELECT count(*) FROM payments_dead_letter")
		fixture.Contains(t, p.run(t, p.owner, alembic+"check"), "No new upgrade operations detected")
	})

	t.Run("create_all", func(t *testing.T) {
		p := newProject(t, sqlAlchemy)
		p.run(t, p.owner, python+`-c 'import events, orders; orders.Base.metadata.create_all(orders.engine)'`)
		p.Walrelay(t, 1, "doctor")
	})
	t.Run("after migrate up", func(t *testing.T) { checkMigrationAfterWalrelay(t, sqlAlchemy) })
}
