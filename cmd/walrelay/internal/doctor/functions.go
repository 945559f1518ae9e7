package doctor

import (
	"context"
	"fmt"
	"strings"

	"walrelay/migrations"
)

// functions reports the SECURITY DEFINER functions of earlier releases that can run a caller's code.
func (d *database) functions(ctx context.Context) {
	const check = "functions"
	names, err := migrations.UnsafeFunctions(ctx, d.conn, d.outbox.Table)
	switch {
	case err != nil:
		d.warn(check, err.Error())
	case len(names) > 0:
		d.fail(check, fmt.Sprintf("an earlier release installed %s in schema %q: a role that may call them can run its own code as their owner",
			strings.Join(names, ", "), d.outbox.Table.Schema),
			do("run walrelay migrate up with the relay's settings, as the owner of the functions or a superuser"))
	}
}
