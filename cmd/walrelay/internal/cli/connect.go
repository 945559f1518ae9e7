package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/sink"
	"walrelay/sink/seeds"
)

// Connect connects to DATABASE_URL. The other settings may still be incomplete, so they are not validated.
func Connect(ctx context.Context) (*pgx.Conn, error) {
	connectionEnv := slices.DeleteFunc(os.Environ(), func(s string) bool { return !strings.HasPrefix(s, "DATABASE_") && !strings.HasPrefix(s, "PG") })
	cfg, _, err := config.Load(connectionEnv, "KAFKA_BROKERS")
	if err != nil {
		return nil, err
	}

	database, err := postgres.ParseDatabase(cfg.Database.URL, nil)
	if err != nil {
		return nil, err
	}

	return postgres.Connect(ctx, database, 0)
}

// ConnectReadOnly is like Connect, for a command that must not write.
func ConnectReadOnly(ctx context.Context) (*pgx.Conn, error) {
	conn, err := Connect(ctx)
	if err != nil {
		return nil, err
	}

	if _, err := conn.Exec(ctx, "SET default_transaction_read_only = on"); err != nil {
		return nil, errors.Join(fmt.Errorf("make the session read-only: %w", err), conn.Close(ctx))
	}

	return conn, nil
}

// KafkaClient creates a client that sends no metrics to the brokers.
func KafkaClient(kafka sink.Config, log *slog.Logger, further ...kgo.Opt) (*kgo.Client, error) {
	opts, err := kafka.Connect(log)
	if err != nil {
		return nil, err
	}
	return seeds.NewClient(append(opts, kgo.SeedBrokers(kafka.Brokers...), kgo.ClientID(kafka.ClientID), kgo.DisableClientMetrics()), further...)
}

// AllowCommand returns the command that allows the relay's user operations on a resource, such as "--topic orders".
func AllowCommand(kafka sink.Config, resource string, operations ...string) string {
	user := cmp.Or(kafka.SASL.Username, "NAME") // without one, the broker derives the principal from a certificate or token
	return fmt.Sprintf("kafka-acls.sh --bootstrap-server %s --add --allow-principal %s %s --operation %s",
		strings.Join(kafka.Brokers, ","), printer.ShellWord("User:"+user), resource, strings.Join(operations, " --operation "))
}
