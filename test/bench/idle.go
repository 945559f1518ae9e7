package main

import (
	"bytes"
	"fmt"
	"os"
)

const idleRole = "bench_idle"

// statements is the number of statements of the relay's role in the log so far: simple queries are
// logged as statement, prepared ones as execute.
func (d *database) statements() (int, error) {
	log, err := os.ReadFile(d.pg.LogPath())
	if err != nil {
		return 0, fmt.Errorf("read the server's log: %w", err)
	}

	n := 0
	for line := range bytes.Lines(log) {
		if bytes.Contains(line, []byte(idleRole+"@")) && (bytes.Contains(line, []byte("LOG:  statement: ")) || bytes.Contains(line, []byte("LOG:  execute "))) {
			n++
		}
	}
	return n, nil
}
