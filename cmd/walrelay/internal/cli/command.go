package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/jackc/pgx/v5"
	"github.com/spf13/cobra"
	"golang.org/x/mod/module"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres"
	"walrelay/postgres/setup"
	"walrelay/relay"
)

// Word quotes an id if it is empty or contains spaces or unprintable characters.
func Word(id string) string {
	if id == "" || strings.ContainsFunc(id, func(c rune) bool { return c == ' ' || !unicode.IsPrint(c) }) {
		return strconv.Quote(id)
	}
	return id
}

func ExitStatus(passed bool) error {
	if passed {
		return nil
	}
	return ErrReported
}

// ErrReported exits with a failure code without printing another message.
var ErrReported = errors.New("")

// PrintColumns aligns tab-separated rows. Without rows it prints nothing.
func PrintColumns(w io.Writer, header string, rows []string) error {
	if len(rows) == 0 {
		return nil
	}
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, header+"\n"+strings.Join(rows, "\n"))
	return table.Flush()
}

// ConnectReadOnly connects to DATABASE_URL. The other settings may still be incomplete, so they are
// not validated.
func ConnectReadOnly(ctx context.Context) (*pgx.Conn, error) {
	connectionEnv := slices.DeleteFunc(os.Environ(), func(s string) bool { return !strings.HasPrefix(s, "DATABASE_") && !strings.HasPrefix(s, "PG") })
	cfg, _, err := config.Load(connectionEnv, "KAFKA_BROKERS")
	if err != nil {
		return nil, err
	}

	database, err := postgres.ParseDatabase(cfg.Database.URL, nil)
	if err != nil {
		return nil, err
	}

	conn, err := postgres.Connect(ctx, database, 0)
	if err != nil {
		return nil, err
	}

	if _, err := conn.Exec(ctx, "SET default_transaction_read_only = on"); err != nil {
		return nil, errors.Join(fmt.Errorf("make the session read-only: %w", err), conn.Close(ctx))
	}

	return conn, nil
}

// Exit codes, as the help lists them.
const (
	ExitOK      = 0
	ExitFailure = 1 // runtime failure
	ExitConfig  = 2 // invalid flags or environment
)

// UsageError is an invalid command line.
type UsageError struct{ Err error }

func (e *UsageError) Error() string { return e.Err.Error() }

func (e *UsageError) Unwrap() error { return e.Err }

// CommandGroup adds subcommands to cmd, which prints its help if none is given.
func CommandGroup(cmd *cobra.Command, others ...*cobra.Command) *cobra.Command {
	cmd.Args = NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	cmd.AddCommand(others...)
	return cmd
}

// NoArgs rejects positional arguments and suggests a similarly named subcommand.
func NoArgs(cmd *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}

	text := fmt.Sprintf("unknown command %q", cmd.CommandPath()+" "+args[0])
	if cmd.HasSubCommands() {
		cmd.SuggestionsMinimumDistance = 2
		if near := cmd.SuggestionsFor(args[0]); len(near) > 0 {
			text += ": did you mean " + strings.Join(near, " or ") + "?"
		}
	} else {
		text = fmt.Sprintf("%s takes no arguments, but got %q", cmd.CommandPath(), args[0])
	}

	return &UsageError{Err: fmt.Errorf("%s\nsee: %s --help", text, cmd.CommandPath())}
}

// ConnectTimeout bounds the wait for a database that does not answer.
const ConnectTimeout = 10 * time.Second

func Connect(ctx context.Context, db config.Database) (*pgx.Conn, error) {
	pc, err := postgres.ParseURL(db.URL)
	if err != nil {
		return nil, config.Problems(db.Validate())
	}

	pc.RuntimeParams["application_name"] = "walrelay"
	pc.ConnectTimeout = cmp.Or(pc.ConnectTimeout, ConnectTimeout) // per host
	return postgres.OrStandby(pc, func(pc *pgx.ConnConfig) (*pgx.Conn, error) {
		postgres.ApplySettingsAfterConnect(&pc.Config)
		return pgx.ConnectConfig(ctx, pc)
	})
}

func NoTableError(selection string) error {
	if selection == "" {
		return errors.New("no table matches OUTBOX_TABLES: create a matching schema, then run walrelay migrate up")
	}
	return fmt.Errorf("--pipeline: OUTBOX_TABLES matches no table for %q: walrelay status lists the pipelines", selection)
}

// CreateShardPublications lets "migrate up" prepare RELAY_SHARDS for a relay that does not own the
// table. It changes neither the shard count nor an existing publication.
func CreateShardPublications(cmd *cobra.Command, conn *pgx.Conn) error {
	cfg, _, err := config.Load(os.Environ(), "KAFKA_BROKERS")
	if err != nil {
		return err
	}
	if cfg.Relay.Shards < 2 || cfg.Relay.Mode == relay.Polling {
		return nil
	}

	outbox, err := setup.Outbox(cfg.Setup())
	if err != nil {
		return err
	}

	whole := setup.Slots(outbox)
	whole.Log = NewLogger(config.Log{}, cmd.ErrOrStderr())
	return whole.EnsureShardPublications(cmd.Context(), conn, cfg.Relay.Shards)
}

func NewLogger(cfg config.Log, w io.Writer) *slog.Logger {
	log, _ := NewAdjustableLogger(cfg, w)
	return log
}

// formatDuration makes JSON logs show "1.5s" instead of 1500000000.
func formatDuration(_ []string, a slog.Attr) slog.Attr {
	if a.Value.Kind() == slog.KindDuration {
		a.Value = slog.StringValue(a.Value.Duration().String())
	}
	return a
}

// ConfirmSlotChange prompts on the terminal and returns an error unless the user types yes.
func ConfirmSlotChange(cmd *cobra.Command) error {
	unconfirmed := &UsageError{Err: errors.New("confirmation required: add --yes to proceed without a prompt")}
	if !printer.IsTerminal(cmd.InOrStdin()) {
		return unconfirmed
	}

	fmt.Fprint(cmd.ErrOrStderr(), "\nType yes to continue: ")
	line, err := bufio.NewReader(cmd.InOrStdin()).ReadString('\n')
	switch {
	case errors.Is(err, io.EOF): // /dev/null is a character device, like a terminal
		fmt.Fprintln(cmd.ErrOrStderr())
		return unconfirmed
	case err != nil:
		return err
	case !strings.EqualFold(strings.TrimSpace(line), "yes"):
		return errors.New("canceled: nothing was changed")
	}

	return nil
}

// reachableAddr replaces a wildcard listen address with the loopback address.
func reachableAddr(addr string) string {
	host, port, err := net.SplitHostPort(addr)
	if ip := net.ParseIP(host); err == nil && (host == "" || ip != nil && ip.IsUnspecified()) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return addr
}

// BuildVersion returns the version set by the linker, or else the module version or commit from the
// build information.
func BuildVersion() string {
	if Version != "" {
		return Version
	}

	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return VersionOf(info)
}

func VersionOf(info *debug.BuildInfo) string {
	main := info.Main
	if main.Replace != nil { // as in an installation from a git URL, where the required version is a placeholder
		main = *main.Replace
		if commit, err := module.PseudoVersionRev(main.Version); err == nil {
			return commit
		}
	}

	settings := map[string]string{}
	for _, s := range info.Settings {
		settings[s.Key] = s.Value
	}

	commit := settings["vcs.revision"]
	switch {
	case main.Version != "" && main.Version != "(devel)":
		return main.Version
	case len(commit) < 12:
		return "unknown"
	case settings["vcs.modified"] == "true":
		return commit[:12] + "-dirty"
	}

	return commit[:12]
}

// Version is that which the linker has set in package main, or empty.
var Version string
