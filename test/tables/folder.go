// Package tables checks that custom outbox tables produce the expected records with the settings
// from "walrelay inspect" plus those that only the table's owner can know.
//
// The tables are in testdata, or in TABLES_DIR. Each has three files: NAME.sql (schema and rows),
// NAME.user (the owner's settings) and NAME.records (tab-separated topic, key, value and headers,
// or "refuse" and a reason).
package tables

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// Table is one test case.
type Table struct {
	Name    string
	Schema  string // DDL
	Rows    string // statements that insert the rows
	User    []string
	Records []Record
	Refused string // expected refusal; empty if the table is supported
}

// Record is what a consumer must get. A nil key or value is null. There may be more headers.
type Record struct {
	Topic      string
	Key, Value *string
	Headers    []string // name=value
	line       string
}

// Folder returns the directory of the test cases.
func Folder() (string, error) {
	dir, err := filepath.Abs(cmp.Or(os.Getenv("TABLES_DIR"), "testdata"))
	if err != nil {
		return "", err
	}
	return dir, nil
}

// Read reads all tables of a folder.
func Read(dir string) ([]Table, error) {
	files, err := filepath.Glob(filepath.Join(dir, "*.sql"))
	if err != nil {
		return nil, err
	}

	var all []Table
	for _, file := range files {
		t, err := read(strings.TrimSuffix(file, ".sql"))
		if err != nil {
			return nil, fmt.Errorf("read %s: %w", file, err)
		}
		all = append(all, t)
	}
	return all, nil
}

// firstRow matches the first statement after the DDL.
var firstRow = regexp.MustCompile(`(?m)^(INSERT|BEGIN)\b`)

func read(base string) (Table, error) {
	t := Table{Name: filepath.Base(base)}
	var texts [3]string
	for i, ending := range []string{".sql", ".user", ".records"} {
		text, err := os.ReadFile(base + ending)
		if err != nil {
			return t, err
		}
		texts[i] = string(text)
	}

	at := firstRow.FindStringIndex(texts[0])
	if at == nil {
		return t, fmt.Errorf("no line begins with INSERT")
	}

	t.Schema = texts[0][:at[0]]
	t.Rows = texts[0][at[0]:]
	for line := range strings.Lines(texts[1]) {
		line = strings.TrimRight(line, "\r\n")
		if line != "" {
			t.User = append(t.User, line)
		}
	}

	for line := range strings.Lines(texts[2]) {
		line = strings.TrimRight(line, "\r\n")
		if reason, refused := strings.CutPrefix(line, "refuse "); refused {
			t.Refused = reason
			continue
		}

		r, err := parse(line)
		if err != nil {
			return t, err
		}
		t.Records = append(t.Records, r)
	}
	return t, nil
}

func parse(line string) (Record, error) {
	fields := strings.Split(line, "\t")
	if len(fields) != 4 {
		return Record{}, fmt.Errorf("%q has %d fields, want topic, key, value and headers", line, len(fields))
	}

	r := Record{Topic: fields[0], line: line}
	for i, into := range []**string{&r.Key, &r.Value} {
		value := fields[1+i]
		if digits, bytes := strings.CutPrefix(value, `\x`); bytes {
			raw, err := hex.DecodeString(digits)
			if err != nil {
				return r, fmt.Errorf("%q: %w", line, err)
			}
			value = string(raw)
		}
		if value != "-" {
			*into = &value
		}
	}

	if fields[3] != "" {
		r.Headers = strings.Split(fields[3], ";")
	}
	return r, nil
}

// deleted matches rows that are deleted by the inserting transaction and exist only in the WAL.
var deleted = regexp.MustCompile(`(?m)^DELETE FROM .*'([^']+)'`)

// InTable returns the records of the rows that remain in the table.
func (t *Table) InTable() []Record {
	var all []Record
	for _, r := range t.Records {
		there := true
		for _, m := range deleted.FindAllStringSubmatch(t.Rows, -1) {
			there = there && !strings.Contains(r.line, m[1])
		}
		if there {
			all = append(all, r)
		}
	}
	return all
}
