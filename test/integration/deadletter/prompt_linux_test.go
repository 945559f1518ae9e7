package deadletter

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"walrelay/test/integration/fixture"
)

// openTerminal returns both ends of a pseudoterminal.
func openTerminal(t *testing.T) (user, program *os.File) {
	t.Helper()
	user, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { user.Close() })

	number, err := unix.IoctlGetUint32(int(user.Fd()), unix.TIOCGPTN)
	if err := errors.Join(err, unix.IoctlSetPointerInt(int(user.Fd()), unix.TIOCSPTLCK, 0)); err != nil {
		t.Fatal(err)
	}

	program, err = os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { program.Close() })
	return user, program
}

// Rows that begin to match the filter during the prompt are not discarded, whether they are older or newer than the counted ones.
func TestDiscardCoversTheConfirmedRows(t *testing.T) {
	t.Parallel()
	const counted = 2100 // more than one statement
	f := fixture.New(t)
	f.UseRelayRole(t)
	f.Relay(t).Ready(t)

	write := func(aggregate string, rows int) {
		f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic)
			SELECT '%s', gen_random_uuid(), 'Created', 'not a topic' FROM generate_series(1, %d)`, aggregate, rows))
		f.Settled(t)
	}

	write("Order", 1)
	write("Junk", counted)
	f.DB.Exec(t, `CREATE TABLE requests (xid xid8);
		CREATE FUNCTION note() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS $$ BEGIN
			INSERT INTO public.requests VALUES (pg_current_xact_id()); RETURN NULL; END $$;
		CREATE TRIGGER note AFTER UPDATE OF letter_request ON outbox_dead_letter
			FOR EACH ROW WHEN (NEW.letter_request = 'discard') EXECUTE FUNCTION note()`)

	user, program := openTerminal(t)
	var screen, stdout fixture.Log
	go io.Copy(&screen, user) // ends when the terminal is closed
	cmd := exec.CommandContext(t.Context(), fixture.Build(t), "dead-letter", "discard", "--aggregate-type", "Junk", "--json")
	cmd.Env = f.Environ()
	cmd.Stdin = program
	cmd.Stderr = program
	cmd.Stdout = &stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	shows := func(text string) {
		t.Helper()
		fixture.Await(t, "the terminal shows "+text, func() bool { return strings.Contains(screen.String(), text) })
	}

	shows(fmt.Sprint("Type ", counted))
	write("Junk", 10)
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET aggregate_type = 'Junk' WHERE aggregate_type = 'Order'")
	fmt.Fprintln(user, counted)
	if err := cmd.Wait(); err != nil {
		t.Fatal(err, screen.String())
	}

	shows("waiting for the relay: ")
	if n := strings.Count(stdout.String(), `"outcome":"discarded"`); n != counted || strings.Contains(stdout.String(), `"request"`) {
		t.Errorf("the command has printed %d rows, want %d as they were before the request", n, counted)
	}

	got := f.DB.Text(t, `SELECT format('%s to %s in %s', min(id), max(id), (SELECT count(DISTINCT xid) FROM requests))
		FROM outbox_dead_letter WHERE letter_request = 'discard'`)
	if want := fmt.Sprintf("2 to %d in 1", counted+1); got != want {
		t.Errorf("discarded the rows %s transactions, want %s", got, want)
	}
}
