package size

import "testing"

func TestBytes(t *testing.T) {
	for _, c := range []struct {
		text string
		want Bytes
		back string
	}{
		{"64MiB", 64 << 20, "64MiB"},
		{"1 GiB", 1 << 30, "1GiB"},
		{"10gib", 10 << 30, "10GiB"},
		{"512Mi", 512 << 20, "512MiB"},
		{"4096", 4096, "4KiB"},
		{"1000B", 1000, "1000B"},
		{"0", 0, "0B"},
	} {
		var b Bytes
		if err := b.UnmarshalText([]byte(c.text)); err != nil || b != c.want || b.String() != c.back {
			t.Errorf("%q: %d, %q, %v", c.text, b, b, err)
		}
	}
	for _, text := range []string{"", "MiB", "-1MiB", "1.5GiB", "64MB", "10gb", "64 M", "9999999999TiB", "1 G"} {
		var b Bytes
		if err := b.UnmarshalText([]byte(text)); err == nil {
			t.Errorf("%q was read as %v", text, b)
		}
	}
}

func TestApproximateSizes(t *testing.T) {
	for bytes, want := range map[uint64][3]string{
		0:          {"0B", "0 B", "0 B"},
		5:          {"5B", "5 B", "5 B"},
		1023:       {"1023B", "1023 B", "1023 B"},
		1536:       {"1KiB", "1.5 KiB", "1.5 KiB"},
		10<<10 - 1: {"9KiB", "10.0 KiB", "10.0 KiB"},
		12 << 20:   {"12MiB", "12 MiB", "12.0 MiB"},
		3 << 30:    {"3GiB", "3.0 GiB", "3072.0 MiB"},
		1 << 50:    {"1024TiB", "1024 TiB", "1073741824.0 MiB"},
	} {
		if got := [3]string{About(bytes), Rounded(float64(bytes)), Tenths(float64(bytes))}; got != want {
			t.Errorf("%d bytes: got %q, want %q", bytes, got, want)
		}
	}
}
