package settings

import (
	"strings"
	"testing"
)

// A story is a sequence of steps, and who leads or waits at its end. The steps are:
//
//	deploy NAME SETTINGS   all relays stop, and a new one starts
//	start NAME SETTINGS    a relay starts beside the others
//	stop NAME              it stops or dies
//	accept SETTINGS        walrelay accept
//	wait N days
//	restart, failover      PostgreSQL has a new start time
//	dump, snapshot         the story continues in a copy of the database, with another or the same system identifier
//	refresh                the database is replaced with a dump while its relays run
//	copy-schema            the story continues in a copy of the table
//	recreate-kafka         the running relays find another cluster id at their address
//	stored-by RELEASE      the last leader was of that release
//
// The defaults are DATABASE_URL=postgres://db/shop and KAFKA_BROKERS=blue:1.
type story struct{ name, steps, outcome string }

const (
	debeziumFormat = "ROUTER_FORMAT=debezium"
	elsewhere      = "DATABASE_URL=postgres://other/shop"
	renamed        = "DATABASE_URL=postgres://db/shop_restored"
	exactlyOnce    = "RELAY_DELIVERY=exactly-once"
	green          = "KAFKA_BROKERS=green:1"
	keep           = "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal"
	tenants        = "OUTBOX_TABLES=*.outbox"
)

var stories = []story{
	// A value that is set explicitly is deliberate.
	{"the same settings", "deploy a; deploy b", "b leads"},
	{"a rolling change and its rollback", "deploy a ROUTER_TOPIC=x; start b ROUTER_TOPIC=y; stop a; start c ROUTER_TOPIC=x; stop b", "c leads"},
	{"explicit defaults", "deploy a KAFKA_PARTITIONER=crc32 RELAY_DELIVERY=exactly-once; deploy b KAFKA_PARTITIONER=murmur2 RELAY_DELIVERY=at-least-once",
		"b leads"},
	{"another format, which refuses a variable", "deploy a " + debeziumFormat + " ROUTER_EXPAND_JSON=true; deploy b ROUTER_FORMAT=native", "b leads"},
	{"redundant variables are removed",
		"deploy a ROUTER_SERVICE=shop ROUTER_TOPIC=shop.{aggregate}.{event} ROUTER_FORMAT=native OUTBOX_PENDING=published_at; deploy b", "b leads"},
	{"a redundant converter is removed", "deploy a " + debeziumFormat + " ROUTER_HEADER_CONVERTER=simple; deploy b " + debeziumFormat, "b leads"},
	{"variables without effect on records are removed", "deploy a OUTBOX_COLUMN_HEADERS=- OUTBOX_COLUMN_ERROR=buyer KAFKA_LINGER=1ms; deploy b", "b leads"},
	{"the relay no longer creates topics", "deploy a KAFKA_TOPIC_CONFIG=retention.ms=-1; deploy b KAFKA_TOPIC_CREATE=false", "b leads"},
	{"the status column was dropped", "deploy a OUTBOX_PUBLISHED=dropped=SENT; deploy b", "b leads"},
	{"keep is left by removing it", "deploy a " + keep + "; deploy b", "b leads"},

	// A lost variable is a mistake.
	{"lost topic", "deploy a ROUTER_TOPIC=x; deploy b", "b waits for ROUTER_TOPIC"},
	{"lost topic, and restored", "deploy a ROUTER_TOPIC=x; deploy b; deploy c ROUTER_TOPIC=x", "c leads"},
	{"lost allow list of tenants", "deploy a " + tenants + " tenant=t ROUTER_TOPIC_ALLOW={schema}.*; deploy b " + tenants + " tenant=t",
		"b waits for ROUTER_TOPIC_ALLOW"},
	{"lost registry", "deploy a ROUTER_SCHEMA_REGISTRY_URL=https://u:secret@r; start b; stop a", "b waits for ROUTER_SCHEMA_REGISTRY_URL"},
	{"lost headers", "deploy a ROUTER_HEADERS=token=secret; deploy b", "b waits for ROUTER_HEADERS"},
	{"lost column", "deploy a OUTBOX_COLUMN_HEADERS=buyer; deploy b", "b waits for OUTBOX_COLUMN_HEADERS"},
	{"lost condition", "deploy a OUTBOX_PENDING=status=NEW; deploy b RELAY_EXISTING_ROWS=publish", "b waits for OUTBOX_PENDING"},
	{"lost partitioner", "deploy a KAFKA_PARTITIONER=crc32; deploy b", "b waits for KAFKA_PARTITIONER"},
	{"lost format", "deploy a " + debeziumFormat + " ROUTER_EXPAND_JSON=true; deploy b", "b waits for ROUTER_FORMAT"},
	{"lost flag", "deploy a " + debeziumFormat + " ROUTER_TOMBSTONE_ON_EMPTY=true; deploy b " + debeziumFormat, "b waits for ROUTER_TOMBSTONE_ON_EMPTY"},
	{"lost exactly-once", "deploy a RELAY_DELIVERY=exactly-once; deploy b", "b waits for RELAY_DELIVERY"},
	{"lost status", "deploy a OUTBOX_PENDING=status=NEW OUTBOX_PUBLISHED=status=SENT; deploy b OUTBOX_PENDING=status=NEW", "b waits for OUTBOX_PUBLISHED"},
	{"lost topic settings", "deploy a KAFKA_TOPIC_CONFIG=retention.ms=-1; deploy b", "b waits for KAFKA_TOPIC_CONFIG"},
	{"lost delete", "deploy a RELAY_AFTER_PUBLISH=delete; deploy b", "b waits for RELAY_AFTER_PUBLISH"},
	{"lost service", "deploy a ROUTER_SERVICE=s ROUTER_TOPIC=x; deploy b ROUTER_TOPIC=x", "b waits for ROUTER_SERVICE"},

	// A rollback looks like a lost variable, or like a replica that has missed a deployment, so it may not change topics, keys or values.
	{"a recent topic is lost or rolled back", "deploy a; deploy b ROUTER_TOPIC=x; deploy a", "a waits for ROUTER_TOPIC"},
	{"a replica misses a deployment", "deploy old; start b ROUTER_TOPIC=x; start missed; stop old; stop b", "missed waits for ROUTER_TOPIC"},
	{"a recent topic and headers are rolled back", "deploy a; deploy b ROUTER_HEADERS=id ROUTER_TOPIC=x; deploy a", "a waits for ROUTER_HEADERS,ROUTER_TOPIC"},
	{"a recent service is lost or rolled back", "deploy a ROUTER_TOPIC=x; deploy b ROUTER_TOPIC=x ROUTER_SERVICE=s; deploy a ROUTER_TOPIC=x",
		"a waits for ROUTER_SERVICE"},
	{"a snapshot behind the same host name loses its topics", "deploy a; snapshot; start clone ROUTER_TOPIC=own; deploy clone", "clone waits for ROUTER_TOPIC"},

	// Otherwise earlier settings may lead again for seven days after they were replaced.
	{"rollback of an added variable", "deploy a; wait 30 days; deploy b " + exactlyOnce + "; wait 6 days; deploy a", "a leads"},
	{"rollback of added headers", "deploy a; deploy b ROUTER_HEADERS=schema=v2 " + exactlyOnce + "; wait 6 days; deploy a", "a leads"},
	{"rollback of added headers and another topic", "deploy a ROUTER_TOPIC=x; deploy b ROUTER_TOPIC=y ROUTER_HEADERS=id; deploy a ROUTER_TOPIC=x", "a leads"},
	{"headers are lost after eight days", "deploy a; deploy b ROUTER_HEADERS=id; wait 8 days; deploy a", "a waits for ROUTER_HEADERS"},
	{"a replica misses a deployment for eight days", "deploy old; start b ROUTER_HEADERS=id; start a; stop old; wait 8 days; stop b",
		"a waits for ROUTER_HEADERS"},
	{"rollback after eight days", "deploy a; deploy b " + exactlyOnce + "; wait 8 days; deploy a", "a waits for RELAY_DELIVERY"},
	{"restarts do not extend the days", "deploy a; deploy b " + exactlyOnce + "; wait 4 days; restart; deploy b " + exactlyOnce + "; wait 4 days; deploy a",
		"a waits for RELAY_DELIVERY"},
	{"rollback of two deployments",
		"deploy a; deploy b OUTBOX_PUBLISHED=status=SENT; deploy c KAFKA_TOPIC_CONFIG=retention.ms=-1 OUTBOX_PUBLISHED=status=SENT; deploy a", "a leads"},
	{"a canary dies", "deploy old; start canary ROUTER_HEADERS=id; start stable; stop old; stop canary", "stable leads"},
	{"a standby has lost a variable", "deploy a; deploy b ROUTER_TOPIC=x; start c; stop b", "c waits for ROUTER_TOPIC"},
	{"settings that never led", "deploy a ROUTER_TOPIC=x; deploy b ROUTER_TOPIC=y " + exactlyOnce + "; deploy c ROUTER_TOPIC=y", "c waits for RELAY_DELIVERY"},
	{"more is lost than was added", "deploy a ROUTER_TOPIC=x; deploy b ROUTER_TOPIC=x " + exactlyOnce + "; deploy c", "c waits for RELAY_DELIVERY,ROUTER_TOPIC"},
	{"a canary with a condition dies", "deploy old; start canary OUTBOX_PENDING=status=NEW ROUTER_HEADERS=id; start a; stop old; stop canary",
		"a waits for OUTBOX_PENDING,ROUTER_HEADERS"},
	{"a canary with an allow list dies", "deploy old; start canary ROUTER_TOPIC_ALLOW=shop.*; start a; stop old; stop canary", "a waits for ROUTER_TOPIC_ALLOW"},
	{"a canary that ignores the topic column dies", "deploy old; start canary OUTBOX_COLUMN_TOPIC=-; start a; stop old; stop canary",
		"a waits for OUTBOX_COLUMN_TOPIC"},
	{"rollback of an accepted change", "deploy a ROUTER_HEADERS=id; accept " + exactlyOnce + "; deploy b " + exactlyOnce + "; deploy a ROUTER_HEADERS=id",
		"a waits for RELAY_DELIVERY"},
	{"rollback of RELAY_ACCEPT", "deploy a ROUTER_HEADERS=id; deploy b RELAY_ACCEPT=ROUTER_HEADERS " + exactlyOnce + "; deploy a ROUTER_HEADERS=id",
		"a waits for RELAY_DELIVERY"},
	{"rollback of accepted headers", "deploy a ROUTER_TOPIC=x; accept ROUTER_HEADERS=id; deploy b ROUTER_HEADERS=id; deploy a ROUTER_TOPIC=x",
		"a waits for ROUTER_HEADERS"},
	{"rollback to accepted settings", "deploy a ROUTER_HEADERS=id; accept; deploy b; deploy c " + exactlyOnce + "; deploy b", "b leads"},
	{"rollback with another cluster", "deploy a; deploy b " + exactlyOnce + "; deploy c " + green, "c waits for KAFKA_BROKERS"},

	// Accepting a change.
	{"a variable is removed as advised", "deploy a ROUTER_TIMESTAMP=created_at; stop a; accept; start b", "b leads"},
	{"the old leader steps down", "deploy a ROUTER_HEADERS=id; start b cluster=green; accept cluster=green",
		"b leads; a waits for KAFKA_BROKERS,ROUTER_HEADERS"},
	{"a later relay adds the variable again", "deploy a ROUTER_HEADERS=id; accept; deploy b ROUTER_HEADERS=id", "b leads"},
	{"RELAY_ACCEPT covers only its names", "deploy a ROUTER_TOPIC=x ROUTER_HEADERS=id; deploy b RELAY_ACCEPT=ROUTER_TOPIC", "b waits for ROUTER_HEADERS"},

	// Kafka.
	{"a stray relay starts first", "deploy a; deploy stray " + green + "; start a", "a leads; stray waits for KAFKA_BROKERS"},
	{"a stray relay with the same host name", "deploy a; start stray cluster=laptop; stop a", "stray waits for KAFKA_BROKERS"},
	{"other brokers do not answer", "deploy a; deploy b " + green + " cluster=-", "b waits for KAFKA_BROKERS"},
	{"the same brokers do not answer", "deploy a; start b cluster=-; stop a", "b leads"},
	{"another port does not answer", "deploy a; start b KAFKA_BROKERS=blue:2 cluster=-", "a leads; b waits for KAFKA_BROKERS"},
	{"the leader has never reached Kafka", "deploy a cluster=-; deploy b " + green, "b leads"},
	{"Kafka is recreated under running relays", "deploy a; start b KAFKA_BROKERS=alias:1 cluster=blue; recreate-kafka; stop a", "b leads"},
	{"Kafka is recreated between two relays", "deploy a; deploy b KAFKA_BROKERS=blue:2 cluster=new", "b leads"},
	{"a move to another cluster and back", "deploy a; deploy b " + green + "; accept " + green + "; deploy a; accept; deploy a", "a leads"},
	{"a move with RELAY_ACCEPT", "deploy a; start b " + green + " RELAY_ACCEPT=kafka_brokers; stop a", "b leads"},
	{"the same servers under other names", "deploy a; deploy b " + elsewhere + " " + green + " cluster=blue", "b leads"},

	// Services and database names.
	{"a second service", "deploy a ROUTER_SERVICE=orders; start b ROUTER_SERVICE=billing; stop a", "b waits for ROUTER_SERVICE"},
	{"a second service with fixed topics", "deploy a ROUTER_SERVICE=a ROUTER_TOPIC=a; deploy b ROUTER_SERVICE=b ROUTER_TOPIC=b",
		"b waits for ROUTER_SERVICE"},
	{"a second service after a restart", "deploy a; stop a; restart; start b ROUTER_SERVICE=billing", "b waits for ROUTER_SERVICE"},
	{"a second service after a failover", "deploy a; start b ROUTER_SERVICE=billing " + elsewhere + "; stop a; failover", "b waits for ROUTER_SERVICE"},
	{"a second service that runs during a restore", "deploy a; start b ROUTER_SERVICE=billing; stop a; refresh", "b waits for ROUTER_SERVICE"},
	{"a second service after a restore", "deploy a; dump; start a; stop a; restart; start b ROUTER_SERVICE=billing", "b waits for ROUTER_SERVICE"},
	{"another service with the same topics", "deploy a ROUTER_SERVICE=a ROUTER_TOPIC=x; deploy b ROUTER_SERVICE=b ROUTER_TOPIC=x", "b leads"},
	{"a renamed database", "deploy a; deploy b " + renamed, "b waits for ROUTER_SERVICE"},
	{"a renamed database with the service", "deploy a; deploy b " + renamed + " ROUTER_SERVICE=shop", "b leads"},

	// Failovers, restores and clones.
	{"a failover to a listed host", "deploy a DATABASE_URL=postgres://db,other/shop; stop a; failover; start b " + elsewhere, "b leads"},
	{"a relay beside each node, at localhost", "deploy a DATABASE_URL=postgres://localhost/shop; stop a; failover; start b DATABASE_URL=postgres://localhost/shop",
		"b leads"},
	{"a relay beside each node, at its name", "deploy a; stop a; failover; start b " + elsewhere, "b waits for DATABASE_URL"},
	{"a new host with RELAY_ACCEPT", "deploy a; stop a; failover; start b RELAY_ACCEPT=DATABASE_URL " + elsewhere, "b leads"},
	{"a new host with RELAY_ACCEPT and a lost topic", "deploy a ROUTER_TOPIC=x; dump; start b RELAY_ACCEPT=DATABASE_URL " + elsewhere,
		"b waits for ROUTER_TOPIC"},
	{"a restore to another server", "deploy a; dump; start b " + elsewhere + "; accept " + elsewhere + "; deploy c " + elsewhere, "c leads"},
	{"a clone with production's settings", "deploy a; dump; start clone " + elsewhere, "clone waits for DATABASE_URL"},
	{"a clone with its own service", "deploy a ROUTER_HEADERS=id; snapshot; start clone ROUTER_SERVICE=staging " + elsewhere, "clone leads"},
	{"a clone with its own cluster", "deploy a ROUTER_TOPIC_ALLOW=shop.*; dump; start clone " + elsewhere + " " + green, "clone leads"},
	{"a clone under another name", "deploy a; dump; start clone " + renamed + " " + green, "clone waits for ROUTER_SERVICE"},
	{"a clone with a shared topic", "deploy a ROUTER_TOPIC_MAP=a=x; dump; start clone ROUTER_TOPIC_MAP=a=x ROUTER_TOPIC=own " + elsewhere,
		"clone waits for DATABASE_URL"},
	{"a clone without the condition", "deploy a OUTBOX_PENDING=status=NEW; dump; start clone " + elsewhere + " " + green, "clone waits for OUTBOX_PENDING"},
	{"a clone loses its topics", "deploy a; dump; start clone ROUTER_TOPIC=own " + elsewhere + "; deploy clone " + elsewhere, "clone waits for ROUTER_TOPIC"},
	{"a second service or a clone after a dump", "deploy a; dump; start b ROUTER_SERVICE=billing", "b waits for ROUTER_SERVICE"},
	{"a nightly dump behind the same host name", "deploy a; dump; start clone ROUTER_SERVICE=staging RELAY_ACCEPT=ROUTER_SERVICE", "clone leads"},
	{"a dump behind the same host name loses its topics", "deploy a; dump; start clone ROUTER_TOPIC=own; deploy clone", "clone waits for ROUTER_TOPIC"},
	{"a rollback after a restore", "deploy a; dump; start a; deploy b " + exactlyOnce + "; deploy a", "a leads"},
	{"a snapshot behind the same host name", "deploy a; snapshot; start clone ROUTER_SERVICE=staging", "clone waits for ROUTER_SERVICE"},
	{"a restore loses the service", "deploy a ROUTER_SERVICE=orders; dump; start b", "b waits for ROUTER_SERVICE"},
	{"a tenant is copied from another",
		"deploy a " + tenants + " tenant=a ROUTER_SERVICE={schema}; copy-schema; start b " + tenants + " tenant=b ROUTER_SERVICE={schema}", "b leads"},
	{"a tenant with the same topics", "deploy a OUTBOX_TABLE=a.outbox; copy-schema; start b OUTBOX_TABLE=b.outbox", "b leads"},

	// Upgrades.
	{"an upgrade", "deploy a " + everything + "; stored-by 7abde496; start b " + everything + "; stop a", "b leads"},
	{"an upgrade of tenants", "deploy a " + perTenant + "; stored-by 7abde496; deploy b " + perTenant, "b leads"},
	{"an upgrade loses variables", "deploy a RELAY_DELIVERY=exactly-once ROUTER_HEADERS=id ROUTER_TOPIC=x; stored-by 7abde496; deploy b",
		"b waits for RELAY_DELIVERY,ROUTER_HEADERS,ROUTER_TOPIC"},
	{"an upgrade adds a variable, which is rolled back", "deploy a; stored-by 7abde496; deploy b " + exactlyOnce + "; deploy c", "c leads"},
	{"an upgrade with a recreated Kafka", "deploy a; stored-by 7abde496; deploy b cluster=new", "b leads"},
	{"an older upgrade", "deploy a " + everything + "; stored-by 6a666abb; deploy b " + everything + " " + elsewhere, "b leads"},
	{"an older upgrade with a recreated Kafka, or a stray relay", "deploy a; stored-by 6a666abb; deploy b cluster=new", "b waits for KAFKA_BROKERS"},
	{"an older upgrade without Kafka", "deploy a; stored-by 6a666abb; deploy b cluster=-", "b leads"},
	{"an older upgrade loses variables", "deploy a OUTBOX_PENDING=status=NEW ROUTER_TOPIC=x; stored-by 6a666abb; deploy b",
		"b waits for OUTBOX_PENDING,ROUTER_TOPIC"},
	{"a stray relay beside an older release", "deploy a; stored-by 6a666abb; start stray " + green + "; stop a", "stray waits for KAFKA_BROKERS"},
	{"a second service after an older release", "deploy a; stored-by 6a666abb; deploy b ROUTER_SERVICE=billing", "b waits for ROUTER_SERVICE"},
	{"an older restore loses the topic", "deploy a ROUTER_TOPIC=x; stored-by 6a666abb; dump; start b", "b waits for ROUTER_TOPIC"},
	{"an older clone", "deploy a ROUTER_TOPIC=x; stored-by 6a666abb; dump; start clone ROUTER_SERVICE=staging " + elsewhere, "clone leads"},
}

const (
	everything = debeziumFormat + " ROUTER_SERVICE=s ROUTER_TOPIC=x ROUTER_TOPIC_MAP=b=y,a=z ROUTER_HEADERS=token=secret ROUTER_KEY_CONVERTER=json " +
		"OUTBOX_PENDING=status=NEW OUTBOX_PUBLISHED=status=SENT OUTBOX_COLUMN_PAYLOAD=buyer RELAY_DELIVERY=exactly-once KAFKA_TOPIC_CONFIG=retention.ms=-1"
	perTenant = tenants + " tenant=org_a ROUTER_TOPIC={schema}.{aggregate} ROUTER_TOPIC_ALLOW={schema}.* ROUTER_HEADERS=tenant={schema}"
)

func TestStories(t *testing.T) {
	for _, s := range stories {
		t.Run(s.name, func(t *testing.T) {
			w := play(t, strings.Split(s.steps, "; ")...)
			if got := w.outcome(); got != s.outcome {
				t.Fatalf("%s\n got: %s\nwant: %s", s.steps, got, s.outcome)
			}

			// No wait is a dead end.
			p := w.newest()
			if len(p.waitsFor) == 0 || p.Cluster == "" {
				return
			}
			if p.waitsFor.Correction() == "" || strings.Contains(p.waitsFor.String(), "secret") {
				t.Errorf("the relay reports %q, and advises %q", p.waitsFor, p.waitsFor.Correction())
			}

			w.accept(p.Candidate)
			if w.decide(p, false); len(p.waitsFor) > 0 {
				t.Errorf("after walrelay accept, it waits because %s", p.waitsFor)
			}
		})
	}
}
