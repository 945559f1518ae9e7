package serde

import (
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
)

func zigzag(n int64) string { return hex.EncodeToString(binary.AppendVarint(nil, n)) }

func TestTimeForms(t *testing.T) {
	const noon = 1773576000_000000 // 2026-03-15T12:00:00Z
	const zone, local, seconds = "!with a time zone", "!without a time zone", "!may be seconds"
	for schema, cases := range map[string]map[string][]string{
		logical("long", "timestamp-micros"): {
			zigzag(noon): {`"2026-03-15 12:00:00+00:00"`, `"2026-03-15 13:00:00+01"`, `"2026-03-15T06:30:00-0530"`, `"2026-03-15T12:09:21+00:09:21"`,
				`"2026-03-15T12:00Z"`, `"2026-03-15t12:00:00z"`, `"2026-03-15T13:00+01:00[Europe/Paris]"`, `"2026-03-15 12:00:00 UTC"`,
				`"2026-03-15T13:00:00\u002B01:00"`, `"Sun, 15 Mar 2026 12:00:00 GMT"`, `"Sun, 15 Mar 2026 13:00:00 +0100"`,
				`"\/Date(1773576000000)\/"`, `"/Date(1773576000000-0500)/"`, `1773576000000000`, `"1773576000000000"`, `1773576000000000.0`, `1.773576E15`,
				`{"date":"2026-03-15 12:00:00.000000","timezone_type":3,"timezone":"UTC"}`,
				`{"date": "2026-03-15 14:00:00.000000", "timezone": "+02:00", "timezone_type": 1}`},
			zigzag(noon + 123456): {`"2026-03-15T12:00:00.1234569Z"`, `"2026-03-15T12:00:00,123456000000000000000000Z"`},
			zigzag(-1000):         {`"/Date(-1)/"`, `"-1000"`},
			zigzag(0):             {`0.0`, `0E-9`},
			seconds:               {`1773576000.000000000`, `1773576000.5`, `1.773576e9`, `-5.0`},
			zone: {`"2026-03-15 12:00:00"`, `"2026-03-15"`, `[2026,3,15,12,0]`, `"2026-03-15 12:00:00 CST"`, `"Sun, 15 Mar 2026 12:00:00 CST"`,
				`"2026-03-15T12:00[Europe/Paris]"`, `"2026-03-15T12:00Z[UTC"`, `"2026-02-29T12:00:00Z"`, `"2026-03-15T24:00:00Z"`, `"2026-03-15T12:00:60Z"`,
				`"2026-03-15T12:00:00.Z"`, `"2026-03-15T12:00:00+1"`, `"2026-03-15T12:00:00+01:60"`, `"2026-03-15T12:00:00+00:00 BC"`, `"infinity"`, `""`,
				`"20260315"`, `"20260315120000"`, `"2026"`, `"1773576000.0"`, `"/Date(1+x)/"`, `"/Date(99999999999999999)/"`, `{}`,
				`{"date":"2026-03-15 12:00:00.000000","timezone_type":3,"timezone":"Europe\/Paris"}`,
				`{"date":"2026-03-15 12:00:00.000000","timezone_type":3,"timezone":"UTC","secret":1}`},
		},
		logical("long", "local-timestamp-micros"): {
			zigzag(noon):           {`"2026-03-15 12:00:00"`, `"2026-03-15T12:00"`, `[2026,3,15,12,0]`, `[2026, 3, 15, 12, 0, 0, 0]`},
			zigzag(noon + 1500000): {`[2026,3,15,12,0,1,500000000]`},
			local: {`[2026,3,15,12,0,1,500]`, `[2026,3,15]`, `[2026,3,15,12,0,0,0,0]`, `[2026,0,15,12,0]`,
				`"2026-03-15"`, `"/Date(0)/"`},
		},
		logical("int", "date"): {
			zigzag(20527): {`[2026,3,15]`, `"2026-03-15T00:00:00"`, `"2026-03-15T00:00:00.000000Z"`, `"20527"`, `20527.0`},
			"!a date":     {`"2026-03-15T00:00:01"`, `"2026-03-15T00:00:00+01:00"`, `"20260315"`, `[2026,3]`, `[2026,3,-1]`, `[2026,3,15`, `[]`, `"03/04/2026"`},
		},
		logical("int", "time-millis"): {
			zigzag(32400000): {`"09:00"`, `"9:00:00"`, `"09:00:00.0000000"`, `[9,0]`, `32400000`},
			"!a time":        {`"09:00:00+01"`, `"24:00:00"`, `"120000"`, `[9]`},
			seconds:          {`32400.000000`},
		},
		`["null", ` + logical("int", "date") + `, ` + logical("long", "time-micros") + `]`: {
			"02" + zigzag(20527):       {`[2026,3,15]`, `{"int": 20527}`, `{"date":"2026-03-15 00:00:00.000000","timezone_type":3,"timezone":"UTC"}`},
			"04" + zigzag(43265000000): {`[12,1,5]`},
		},
	} {
		e := must(NewAvro(schema, nil, ""))
		for want, payloads := range cases {
			for _, payload := range payloads {
				checkEncoding(t, e, payload, want)
			}
		}
	}
}

func TestDurationForms(t *testing.T) {
	e := must(NewProtobuf(`syntax = "proto3"; import "google/protobuf/duration.proto"; message M { google.protobuf.Duration d = 1; }`, nil, ""))
	for want, texts := range map[time.Duration][]string{
		93784500 * time.Millisecond: {"93784.5s", "PT26H3M4.5S", "P1DT2H3M4.5S", "1.02:03:04.5000000", "26:03:04.5",
			"1 day 02:03:04.5", "1 day, 2:03:04.500000"},
		-93784500 * time.Millisecond: {"PT-26H-3M-4.5S", "-P1DT2H3M4.5S", "-1.02:03:04.5", "-1 days -02:03:04.5", "-2 days, 21:56:55.500000"},
		-500 * time.Millisecond:      {"PT-0.5S", "-00:00:00.5", "-1 days +23:59:59.5"},
		3 * day:                      {"3 days", "P3D"},
	} {
		content := must(proto.Marshal(durationpb.New(want)))
		for _, text := range texts {
			checkEncoding(t, e, `{"d": "`+text+`"}`, "000a"+hex.EncodeToString(append([]byte{byte(len(content))}, content...)))
		}
	}

	for _, value := range []string{`1.5`, `"1.5"`, `"P1M"`, `"P"`, `"P1DT"`, `"1 mon"`, `"12:30"`, `"P999999999999D"`} {
		checkEncoding(t, e, `{"d": `+value+`}`, `!"/d": expected`)
	}
}

// Where package time can parse a timestamp, the result must be the same.
func FuzzInstant(f *testing.F) {
	for _, seed := range []string{"2024-02-29T23:59:59.999999999-23:59", "0000-01-01T0:00:00,5Z", "2026-04-31T00:00:00Z"} {
		f.Add(seed)
	}

	e := must(NewAvro(logical("long", "timestamp-micros"), nil, ""))
	f.Fuzz(func(t *testing.T, text string) {
		got, err := e.Append(nil, must(json.Marshal(text)), testLimit)
		want, parseErr := time.Parse(time.RFC3339, text)
		_, offset := want.Zone()
		if parseErr != nil || max(offset, -offset) >= 24*3600 || text[len(text)-2] == '6' { // it allows the offsets 24:00 and 00:60
			return
		}
		if err != nil || hex.EncodeToString(got) != zigzag(want.UnixMicro()) {
			t.Errorf("%q: %x, %v; want %v", text, got, err, want)
		}
	})
}
