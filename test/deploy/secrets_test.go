package deploy

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
)

// withSecrets returns the arguments of helm that read each of the values from a key of that name.
func withSecrets(values string) []string {
	args := []string{"template", "shop", chart, "--set", "image=walrelay,migration.enabled=true"}
	for value := range strings.FieldsSeq(values) {
		if strings.Contains(value, "=") {
			args = append(args, "--set", value)
		} else {
			args = append(args, "--set", fmt.Sprintf("%s.name=operator,%[1]s.key=%[1]s", value))
		}
	}
	return args
}

// credentials lists a container's variables for PostgreSQL and Kafka. Those with a secretKeyRef end in "=" and its key.
func credentials(container any) string {
	var names []string
	for _, e := range at(container, "env").([]any) {
		name := at(e, "name").(string)
		if ref := at(e, "valueFrom", "secretKeyRef"); ref != nil && at(ref, "name") == "operator" {
			names = append(names, fmt.Sprint(name, "=", at(ref, "key")))
		} else if strings.Contains(name, "PG") || strings.Contains(name, "KAFKA") || strings.Contains(name, "DATABASE") {
			names = append(names, name)
		}
	}

	slices.Sort(names)
	return strings.Join(names, " ")
}

func TestChartPassesCredentialsThatHaveNoFileForm(t *testing.T) {
	harness.Only(t, harness.Packaging)
	const (
		user        = "KAFKA_SASL_USERNAME"
		password    = "KAFKA_SASL_PASSWORD"
		sharedUser  = user + "=secrets." + user
		ownUser     = "PIPELINE_A_" + user + "=pipelines.a.secrets." + user
		ownPassword = "PIPELINE_A_" + password + "=pipelines.a.secrets." + password
	)

	for _, c := range []struct {
		name, values, want string
		migration          string // if it differs
	}{
		{
			name:   "libpq",
			values: "secrets.PGDATABASE secrets.PGHOST secrets.PGPORT env.PGPORT=1",
			want:   "PGDATABASE=secrets.PGDATABASE PGHOST=secrets.PGHOST PGPORT=secrets.PGPORT",
		},
		{
			name:      "the owner migrates",
			values:    "secrets.PGUSER secrets.PGPASSWORD migration.secrets.PGUSER migration.secrets.PGPASSWORD",
			want:      "PGPASSWORD=secrets.PGPASSWORD PGUSER=secrets.PGUSER",
			migration: "PGPASSWORD=migration.secrets.PGPASSWORD PGUSER=migration.secrets.PGUSER",
		},
		{
			name:   "a fixed user",
			values: "secrets.DATABASE_URL secrets.KAFKA_BROKERS secrets.KAFKA_TLS_CA secrets." + password + " env." + user + "=relay",
			want:   "DATABASE_URL_FILE KAFKA_BROKERS=secrets.KAFKA_BROKERS " + password + "_FILE " + user + " KAFKA_TLS_CA_FILE",
		},
		{
			name:   "a user from a Secret",
			values: "secrets." + user + " secrets." + password + " env." + password + "_FILE=/old",
			want:   password + "=secrets." + password + " " + sharedUser,
		},
		{
			name:   "a pipeline's user and password",
			values: "env." + user + "=relay secrets." + password + " pipelines.a.secrets." + user + " pipelines.a.secrets." + password,
			want:   password + "_FILE " + user + " " + ownPassword + " " + ownUser,
		},
		{
			name:   "an inherited user",
			values: "secrets." + user + " pipelines.a.secrets." + password,
			want:   sharedUser + " " + ownPassword,
		},
		{
			name:   "an inherited password",
			values: "secrets." + password + " pipelines.a.secrets." + user,
			want:   password + "=secrets." + password + " " + ownUser,
		},
		{
			name:   "a pipeline's fixed user",
			values: "secrets." + user + " pipelines.a.env." + user + "=relay pipelines.a.secrets." + password,
			want:   sharedUser + " PIPELINE_A_" + password + "_FILE PIPELINE_A_" + user,
		},
	} {
		kinds := byKind(t, write(t, t.TempDir()+"/all.yaml", mustRun(t, "", "helm", withSecrets(c.values)...)))
		for kind, want := range map[string]string{"Deployment": c.want, "Job": cmp.Or(c.migration, c.want)} {
			if got := credentials(at(kinds[kind], "spec", "template", "spec", "containers", 0)); got != want {
				t.Errorf("%s: the %s has\n%s\nwant\n%s", c.name, kind, got, want)
			}
		}
	}
}

// The driver reads libpq's variables from the environment of the process.
func TestChartRefusesLibpqVariablesOfOnePipeline(t *testing.T) {
	harness.Only(t, harness.Packaging)
	for _, values := range []string{"pipelines.a.secrets.PGPASSWORD", "pipelines.a.shards=1 migration.secrets.PIPELINE_A_PGPASSWORD"} {
		_, err := run(t, "", "helm", withSecrets(values)...)
		if want := "pipeline a cannot have its own PGPASSWORD"; !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: error %v, want one with %q", values, err, want)
		}
	}
}
