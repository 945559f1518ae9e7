package config

import (
	"fmt"
	"strings"
	"testing"
)

// Whichever setting receives a password, errors, warnings and displayed values never reveal it.
func TestNoSettingLeaksAPassword(t *testing.T) {
	for _, s := range Settings() {
		names := []string{s.Name}
		values := []string{
			"kafka://u:XYZZY,PLUGH@h:1", "u:XYZZY/PLUGH@h:1", "u:XYZZY=PLUGH@h:1", "XYZZYPLUGH@h:1", "u:XYZZY\"PLUGH@h:1", "u:XYZZYplugh@h:1",
		}
		if s.Secret {
			names = append(names, s.Name+"_FILE")
			values = append(values, "XYZZYPLUGH", "postgres://u:XYZZY@PLUGH@h:port/shop",
				"postgres://u:XYZZY@h/shop?sslmode=PLUGH", "XYZZY PLUGH=XYZZY", "\"XYZZY\nPLUGH\"")
		}

		for _, name := range names {
			for _, value := range values {
				environ := []string{"KAFKA_BROKERS=k:9092", "DATABASE_URL=postgres://u:XYZZYPLUGH@h/shop", "KAFKA_TLS=true", name + "=" + value}
				if name == "DATABASE_URL_FILE" {
					environ[1] = ""
				}

				cfg, warnings, err := Load(environ)
				output := fmt.Sprint(err, warnings, cfg.Database.Redacted(), cfg.Kafka.SASL.Password, cfg.Kafka.SASL.OAuth.Token)
				if err == nil {
					output += fmt.Sprint(cfg.Kafka.Brokers, Effective(cfg)) // shown in the log and on the status page
				}
				if output = strings.ToUpper(output); strings.Contains(output, "XYZZY") || strings.Contains(output, "PLUGH") {
					t.Errorf("%s=%s: %s", name, value, output)
				}
			}
		}
	}
}
