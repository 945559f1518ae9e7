package statement

import (
	"testing"

	"walrelay/test/harness"
)

func TestStatementsOfOneConnectionAreIndependent(t *testing.T) {
	ctx := t.Context()
	conn := harness.Postgres(t).Database(t).Connect(t)
	prepare := func(value string) Prepared {
		t.Helper()
		p, err := Prepare(ctx, conn, "SELECT "+value)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	expect := func(p Prepared, want string) {
		t.Helper()
		if result := p.Exec(ctx, nil, nil).Read(); result.Err != nil || string(result.Rows[0][0]) != want {
			t.Errorf("got %q and error %v, want %s", result.Rows, result.Err, want)
		}
	}

	first := prepare("1")
	second := prepare("2")
	expect(prepare("1"), "1")
	expect(first, "1")
	expect(second, "2")

	if err := first.Close(ctx); err != nil {
		t.Fatal(err)
	}
	expect(second, "2")
	expect(prepare("1"), "1")
}
