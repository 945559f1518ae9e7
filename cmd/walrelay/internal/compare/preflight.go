package compare

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/relay"
	"walrelay/sink"
	"walrelay/sink/kafkameta"
)

const topicPrefix = "walrelay.compare."

// preflight checks all privileges and ACLs without creating anything. Its error lists all that are missing.
// If only the mode wal lacks some, it logs them, and the other modes can run. topic must not exist.
func preflight(ctx context.Context, o Options, conn *pgx.Conn, client *kgo.Client, topic string) (database, error) {
	db, err := inspectDatabase(ctx, conn)
	if err != nil {
		return db, err
	}

	acls, err := missingACLs(ctx, client, o.Config, topic)
	if err != nil {
		return db, fmt.Errorf("check the Kafka ACLs: %w", err)
	}

	var advice string
	if db.grant != "" {
		advice += "\nFor the temporary table, run as an administrator of PostgreSQL:" + db.grant
	}
	if db.walGrants != "" && slices.Contains(o.Modes, "wal") {
		advice += "\nFor the mode wal, run as an administrator of PostgreSQL:" + db.walGrants
	}
	if len(acls) > 0 { // not indented, or a terminal's output would be wrapped
		advice += "\nRun as an administrator of Kafka, adding --command-config for your credentials:\n" + strings.Join(acls, "\n")
	}

	if advice == "" {
		return db, nil
	}
	if db.grant != "" || len(acls) > 0 || len(selected(o.Modes)) == 1 {
		return db, errors.New("compare lacks privileges, and has created nothing." + advice)
	}

	o.logf("wal will be skipped.%s", advice)
	return db, nil
}

// database describes what the server and the role allow.
type database struct {
	schema    string // for the temporary tables
	server    string // name and version
	noWAL     string // why the mode wal cannot be measured, or ""
	grant     string // the statement without which no mode can run, or ""
	walGrants string // the statements that the mode wal needs besides
}

func inspectDatabase(ctx context.Context, conn *pgx.Conn) (db database, err error) {
	var createsTables bool
	err = conn.QueryRow(ctx, searchpath.WithUserPath(`SELECT coalesce(current_schema(), ''), has_schema_privilege(current_schema(), 'CREATE') IS TRUE`)).
		Scan(&db.schema, &createsTables)
	if err != nil {
		return db, fmt.Errorf("query the current schema: %w", err)
	}
	if db.schema == "" {
		return db, errors.New("no schema in search_path exists: add one to DATABASE_URL, for example ?search_path=public")
	}

	var user, name, level string
	var version int
	var createsPublications, replicates, isRDS bool
	err = conn.QueryRow(ctx, `SELECT current_user::text, current_database()::text, 'PostgreSQL ' || split_part(current_setting('server_version'), ' ', 1),
		current_setting('server_version_num')::int, current_setting('wal_level'), has_database_privilege(current_database(), 'CREATE'),
		r.rolreplication OR r.rolsuper OR pg_has_role(rds.oid, 'MEMBER') IS TRUE, rds.oid IS NOT NULL
		FROM pg_roles r LEFT JOIN pg_roles rds ON rds.rolname = 'rds_replication' WHERE r.rolname = current_user`).
		Scan(&user, &name, &db.server, &version, &level, &createsPublications, &replicates, &isRDS)
	if err != nil {
		return db, fmt.Errorf("query the role's privileges: %w", err)
	}

	role := postgres.Ident(user)
	if !createsTables {
		db.grant = postgres.ShowSQL("GRANT CREATE ON SCHEMA %s TO %s", postgres.Ident(db.schema), role)
	}

	if !postgres.SupportsLogicalDecoding(version, level) {
		db.noWAL = "wal_level is " + level + ", not logical"
		return db, nil
	}

	if !createsPublications {
		db.noWAL = "the DATABASE_URL role lacks the CREATE privilege on the database"
		db.walGrants = postgres.ShowSQL("GRANT CREATE ON DATABASE %s TO %s", postgres.Ident(name), role)
	}

	if !replicates {
		format := "ALTER ROLE %s REPLICATION"
		if isRDS {
			format = "GRANT rds_replication TO %s"
		}
		db.noWAL = "the DATABASE_URL role lacks the REPLICATION attribute"
		db.walGrants = strings.TrimSuffix(db.walGrants, "\n") + postgres.ShowSQL(format, role)
	}

	return db, nil
}

// missingACLs returns the commands that add the ACLs which the user lacks.
func missingACLs(ctx context.Context, client *kgo.Client, cfg config.Config, topic string) (commands []string, err error) {
	const prefixed = "--resource-pattern-type prefixed "
	allow := func(resource string, operations ...string) {
		if len(operations) > 0 {
			commands = append(commands, cli.AllowCommand(cfg.Kafka, resource, operations...))
		}
	}

	denied, err := deniedOnTopic(ctx, client, topic, "Write", "Read", "Describe", "Delete")
	if err != nil {
		return nil, err
	}

	allow(prefixed+"--topic "+topicPrefix, denied...)
	if cfg.Relay.Delivery != relay.ExactlyOnce {
		return commands, nil
	}

	denied, err = deniedOnTopic(ctx, client, sink.CheckpointTopic, "Write", "Read", "Describe")
	if err != nil {
		return nil, err
	}
	allow("--topic "+sink.CheckpointTopic, denied...)

	// Brokers before 3.0 do not know this request, and no broker reports the operation Write without a transaction.
	id := cfg.Kafka.TransactionalID + "-" + topic
	described, err := kadm.NewClient(client).DescribeTransactions(ctx, id)
	if errors.Is(errors.Join(err, described[id].Err), kerr.TransactionalIDAuthorizationFailed) {
		allow(prefixed+"--transactional-id "+printer.ShellWord(cfg.Kafka.TransactionalID), "Write", "Describe")
	}

	return commands, nil
}

// deniedOnTopic returns those of the operations that are denied on a topic, and Create if the topic is missing and cannot be created.
func deniedOnTopic(ctx context.Context, client *kgo.Client, topic string, operations ...string) ([]string, error) {
	req := kafkameta.Request(topic)
	req.IncludeTopicAuthorizedOperations = true

	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return nil, err
	}
	if len(resp.Topics) != 1 {
		return nil, fmt.Errorf("the broker returned %d topics for %s", len(resp.Topics), topic)
	}

	denied := deniedOperations(resp.Topics[0], operations)
	if resp.Topics[0].ErrorCode == 0 {
		return denied, nil
	}

	// The topic's operations do not show whether an ACL on the cluster allows Create.
	validated, err := kadm.NewClient(client).ValidateCreateTopics(ctx, -1, -1, nil, topic)
	if errors.Is(errors.Join(err, validated[topic].Err), kerr.TopicAuthorizationFailed) {
		return append([]string{"Create"}, denied...), nil
	}

	return denied, err
}

// deniedOperations interprets a topic's authorized operations (KIP-430), which Kafka also reports for a missing topic.
func deniedOperations(topic kmsg.MetadataResponseTopic, operations []string) []string {
	if topic.ErrorCode == kerr.TopicAuthorizationFailed.Code {
		return operations // each of them would imply Describe
	}

	isAllowed := func(name string) bool {
		operation, _ := kmsg.ParseACLOperation(name) // the names are valid
		return topic.AuthorizedOperations&(1<<operation) != 0
	}
	if !isAllowed("Describe") {
		return nil // the broker does not report operations
	}

	return slices.DeleteFunc(slices.Clone(operations), isAllowed)
}
