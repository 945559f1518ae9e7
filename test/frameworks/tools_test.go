package frameworks

import (
	"strings"
	"testing"

	"walrelay/test/harness"
)

const (
	goInstall = `GOBIN="$LIBRARIES" go install -ldflags='-s -w' $(cat "$MANIFEST")`
	java      = `java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "$LIBRARIES/*" `
)

var golangMigrate = stack{
	heading: "golang-migrate", project: "golang-migrate", probe: "command -v go", manifest: "install.txt", install: goInstall,
	migrate: `"$LIBRARIES/migrate" -path migrations -database "$ADMIN?sslmode=disable" up`,
}

var liquibase = stack{
	heading: "Other migration tools", project: "liquibase", probe: springBoot.probe, manifest: "pom.xml", install: springBoot.install,
	migrate: `LIQUIBASE_ANALYTICS_ENABLED=false ` + java + `liquibase.integration.commandline.LiquibaseCommandLine --search-path=. update \
		--changelog-file=changelog.yaml --url="jdbc:postgresql://$PGHOST:$PGPORT/$PGDATABASE" --username="$PGUSER"`,
}

var knex = stack{
	heading: "Node.js", project: "knex", probe: "command -v npm", manifest: "package.json",
	install: `cp "$MANIFEST" "$LIBRARIES"; npm install --silent --ignore-scripts --prefix "$LIBRARIES"`,
	migrate: `ln -s "$LIBRARIES/node_modules" .; node_modules/.bin/knex migrate:latest`,
}

// A tool can split the SQL at its semicolons, prepare it, or replace what it takes for a parameter.
func TestMigrationTools(t *testing.T) {
	const messages = "REPLICATION_MESSAGE_PREFIX=shop RELAY_MODE=wal RELAY_AFTER_PUBLISH=keep RELAY_KEEP_DEAD_LETTERS=true "
	// The second inbox keeps the last file from repairing the inbox that --functions has installed.
	withFunctions := strings.NewReplacer("walrelay migrate print --all", messages+"walrelay migrate print --all --notify --functions",
		"migrate inbox", "migrate inbox --table inbox2")

	psql := stack{heading: knex.heading, project: knex.project, probe: "command -v psql"} // any project with the files of saveSQL
	for variant, commands := range map[string]*strings.Replacer{"as in the manual": nil, "with functions": withFunctions} {
		t.Run(variant, func(t *testing.T) {
			catalog := func(t *testing.T, s stack, migrate string) string {
				s.commands = commands
				s.build = ""
				p := newProject(t, s)
				p.run(t, p.owner, migrate)
				return p.DB.Catalog(t)
			}

			want := catalog(t, psql, "psql -Xq -v ON_ERROR_STOP=1 -f outbox.sql -f inbox.sql")
			for _, tool := range []struct {
				name    string
				stack   stack
				migrate string
			}{
				{"goose", pgxGoose, pgxGoose.migrate},
				{"golang-migrate", golangMigrate, golangMigrate.migrate},
				{"Flyway", springBoot, java + "flyway/Migrate.java"},
				{"Liquibase", liquibase, liquibase.migrate},
				{"Alembic with asyncpg", sqlAlchemy, alembic + "--config async/alembic.ini upgrade head"},
				{"Knex", knex, knex.migrate},
			} {
				t.Run(tool.name, func(t *testing.T) { harness.SameCatalog(t, catalog(t, tool.stack, tool.migrate), want) })
			}
		})
	}
}
