package migrations

import (
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

var advisedStatement = regexp.MustCompile(`alter table .*$`)

// installError returns the message with which the installer refuses the table inbox.
func installError(t *testing.T, conn *pgx.Conn) string {
	t.Helper()
	sql, err := Inbox(inboxTable)
	if err != nil {
		t.Fatal(err)
	}

	_, err = conn.Exec(t.Context(), sql)
	if err == nil {
		t.Fatal("the installer has accepted the table")
	}
	return strings.TrimSuffix(err.Error(), " (SQLSTATE P0001)")
}

func TestAdvisedStatementKeepsConsumersApart(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	for _, columns := range []string{
		`consumer_group text not null, event_id uuid not null, processed_at timestamptz not null, primary key (consumer_group, event_id)`,
		`id serial primary key, event_id uuid, "Handler Name" varchar(80), note text, unique (event_id, "Handler Name") include (note)`,
		`id serial primary key, consumer text, event_id uuid`,
	} {
		exec(t, conn, `drop table if exists inbox; create table inbox (`+columns+`)`)
		exec(t, conn, advisedStatement.FindString(installError(t, conn)))
		installInbox(t, conn)

		both := []string{`'billing', '` + sampleUUID + `'`, `'shipping', '` + sampleUUID + `'`}
		claims(t, conn, true, both...)
		claims(t, conn, false, both...)
	}
}

func TestAdviceNeverNarrowsAKey(t *testing.T) {
	t.Parallel()
	conn := database(t).Connect(t)
	const (
		newTable = "a narrower one could skip events: install the inbox under a new name"
		index    = `(service text, event_id text); create unique index on inbox `
	)

	for table, want := range map[string]string{
		`(tenant text, service text, event_id text, primary key (tenant, service, event_id))`:           newTable,
		`(tenant text, consumer text, event_id text, primary key (tenant, consumer, event_id))`:         newTable,
		`(service text, consumer text, event_id text, primary key (service, event_id))`:                 newTable,
		`(service_id integer, event_id text, primary key (service_id, event_id))`:                       newTable,
		`(topic text, event_id text, primary key (topic, event_id))`:                                    newTable,
		`(event_id text, processed_at date, primary key (event_id, processed_at))`:                      newTable,
		`(service text, event_id text, unique (service, event_id) deferrable)`:                          newTable,
		`(service text, event_id text, exclude (service with =, event_id with =))`:                      newTable,
		index + `(lower(service), event_id)`:                                                            newTable,
		index + `(service, lower(event_id))`:                                                            newTable,
		index + `(event_id) where service = 'billing'`:                                                  newTable,
		`(service text, message_id text, primary key (service, message_id))`:                            "rename the column that has the id of the event",
		`(id serial primary key, service text, event_id text)`:                                          "other columns (id, service) names the consumer",
		`(service text not null, event_id text unique, primary key (service, event_id))`:                "names the consumer, rename it to consumer",
		`(consumer text, event_id text, note text not null, primary key (consumer, event_id), at date)`: "give each such column a default",
	} {
		exec(t, conn, `drop table if exists inbox; create table inbox `+table)
		if got := installError(t, conn); !strings.Contains(got, want) || advisedStatement.MatchString(got) {
			t.Errorf("%s\n got %s\nwant %s, and no statement", table, got, want)
		}
	}

	exec(t, conn, `drop table inbox; create table inbox (event_id text, topic text, processed_at timestamptz)`)
	exec(t, conn, advisedStatement.FindString(installError(t, conn)))
	installInbox(t, conn)
}

// An earlier release advised the key on event_id and the default.
func TestInstallerWarnsAboutANarrowedKey(t *testing.T) {
	t.Parallel()
	cfg, err := pgx.ParseConfig(database(t).URL())
	if err != nil {
		t.Fatal(err)
	}

	var warnings []string
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) { warnings = append(warnings, n.Message) }
	conn, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())

	exec(t, conn, `create table inbox (service text default 'default', event_id text unique, primary key (service, event_id))`)
	installInbox(t, conn)
	exec(t, conn, `alter table inbox rename service to consumer; alter table inbox drop constraint inbox_event_id_key`)
	installInbox(t, conn)
	if len(warnings) != 1 || !strings.Contains(warnings[0], "if service of public.inbox names the consumer, each consumer skips") {
		t.Errorf("warnings: %q, want one from the first installation", warnings)
	}
	claims(t, conn, true, `'billing', '1'`, `'shipping', '1'`)
}
