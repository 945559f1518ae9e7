package statement

import (
	"context"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// capacity bounds the memory of a backend. A table has two statements.
	capacity = 512

	// minIdle keeps tables from replacing each other's statements at every poll. It is longer than the
	// time between the polls of an idle table, whose statement for marking rows is therefore replaced first.
	minIdle = time.Minute
)

// cache holds the statements that are prepared on a shared connection. The others are parsed and
// planned each time.
type cache struct {
	entries map[string]*entry // by SQL
	names   uint64
	fullTo  time.Time // no entry can be replaced before then
}

type entry struct {
	name string
	used time.Time
}

// renew prepares a statement again, because the types of its result may have changed.
func (c *cache) renew(ctx context.Context, conn *pgconn.PgConn, sql string) error {
	if err := c.remove(ctx, conn, sql); err != nil {
		return err
	}

	name, err := c.lookUp(ctx, conn, sql)
	if err != nil {
		return err
	}
	if name != "" {
		return nil
	}

	_, err = conn.Prepare(ctx, "", sql, nil)
	return err
}

// lookUp returns the name of a statement, which it prepares if necessary, or "" if there is no room.
func (c *cache) lookUp(ctx context.Context, conn *pgconn.PgConn, sql string) (string, error) {
	now := time.Now()
	if e := c.entries[sql]; e != nil {
		e.used = now
		return e.name, nil
	}
	if len(c.entries) >= capacity && now.After(c.fullTo) {
		if err := c.removeOldest(ctx, conn, now); err != nil {
			return "", err
		}
	}

	if len(c.entries) >= capacity {
		return "", nil
	}

	c.names++
	name := "walrelay " + strconv.FormatUint(c.names, 10)
	if _, err := conn.Prepare(ctx, name, sql, nil); err != nil {
		return "", err
	}

	if c.entries == nil {
		c.entries = make(map[string]*entry)
	}

	c.entries[sql] = &entry{name, now}
	return name, nil
}

func (c *cache) removeOldest(ctx context.Context, conn *pgconn.PgConn, now time.Time) error {
	oldest := ""
	used := now
	for sql, e := range c.entries {
		if !e.used.After(used) {
			oldest = sql
			used = e.used
		}
	}

	c.fullTo = used.Add(minIdle)
	if now.Before(c.fullTo) {
		return nil
	}

	return c.remove(ctx, conn, oldest)
}

func (c *cache) remove(ctx context.Context, conn *pgconn.PgConn, sql string) error {
	e := c.entries[sql]
	if e == nil {
		return nil
	}
	delete(c.entries, sql)
	return conn.Deallocate(ctx, e.name)
}
