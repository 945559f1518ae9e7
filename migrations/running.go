package migrations

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// Running returns those of the schemas in which Up is running.
func Running(ctx context.Context, conn *pgx.Conn, schemas []string) ([]string, error) {
	rows, _ := conn.Query(ctx, `select name from unnest($1::text[]) name where `+lockKey("name")+` in (
		select classid::bigint << 32 | objid::bigint from pg_locks
		where locktype = 'advisory' and objsubid = 1 and database = (select oid from pg_database where datname = current_database()))`, schemas)
	running, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("check for running migrations: %w", err)
	}
	return running, nil
}
