package compare

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestFilesAreCheckedFirst(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("old.html", []byte("earlier report"), 0o600); err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct{ html, json, want string }{
		{html: "new.html", json: "-"},
		{html: "old.html", json: os.DevNull},
		{html: "missing/report.html", want: "--html: cannot write missing/report.html: no such file or directory"},
		{html: ".", want: "--html: cannot write .: is a directory"},
		{json: "missing/report.json", want: "--json: cannot write missing/report.json"},
		{html: "report", json: "./report", want: "different files"},
	} {
		f := compareFlags{html: c.html, json: c.json, Options: Options{Modes: []string{"wal"}, Rate: 1, For: time.Second, PerTx: 1}}
		err := f.check(f.Modes)
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: %v", c, err)
		}
	}

	files, _ := filepath.Glob("*")
	if old, _ := os.ReadFile("old.html"); string(old) != "earlier report" || len(files) != 1 {
		t.Errorf("the check has left the files %q, and %q in the existing one", files, old)
	}
}
