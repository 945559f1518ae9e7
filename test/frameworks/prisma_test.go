package frameworks

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// prismaCLI neither downloads an engine nor reports its use.
const prismaCLI = "CHECKPOINT_DISABLE=1 PRISMA_SCHEMA_ENGINE_BINARY=/bin/false PRISMA_QUERY_ENGINE_LIBRARY=/bin/false node_modules/.bin/prisma "

var prisma = stack{
	heading: "Prisma", project: "prisma", probe: "command -v npm", manifest: "package.json", install: knex.install,
	build:   `ln -s "$LIBRARIES/node_modules" .; ` + prismaCLI + "generate",
	migrate: prismaCLI + "migrate deploy", serve: "node serve.cjs",
}

func TestPrisma(t *testing.T) {
	// Like migrate dev, db push compares the database with the models.
	const push = prismaCLI + "db push --skip-generate"

	t.Run("recipe", func(t *testing.T) {
		s := newProject(t, prisma).startService(t)
		s.checkOrder(t)
		s.checkSelectIsNeeded(t)
		fixture.Contains(t, s.run(t, s.owner, push), "already in sync")
	})

	t.Run("without the list", func(t *testing.T) {
		p := newProject(t, prisma.with(edit{"`public.${name}`", "`other.${name}`"}))
		p.run(t, p.owner, p.migrate)
		p.fails(t, p.owner, push, "cannot drop index outbox_event_id_key")
	})
}
