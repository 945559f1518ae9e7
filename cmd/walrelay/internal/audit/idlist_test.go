package audit

import (
	"fmt"
	"testing"
)

func TestIDListSpills(t *testing.T) {
	const count = idBuffer / 16
	var l IDList
	defer l.file.close()

	id := func(n int) string { return fmt.Sprintf("row \"%d\",\n%020d", n, n) }
	for n := range count {
		if err := l.add([]byte(id(n))); err != nil {
			t.Fatal(err)
		}
	}

	n := 0
	err := l.Each(func(got string) error {
		if got != id(n) {
			return fmt.Errorf("id %d is %q", n, got)
		}
		n++
		return nil
	})
	if err != nil || n != count || l.file.size == 0 {
		t.Errorf("%d of %d ids, %d bytes in the file: %v", n, count, l.file.size, err)
	}
}
