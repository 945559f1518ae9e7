package operations

import "testing"

func TestDoctorNamesAnOutboxWithoutDailyPartitions(t *testing.T) {
	t.Parallel()
	cure{partitioned: true, env: []string{"OUTBOX_RETENTION=24h"}, check: "partitions", text: "has only its default partition",
		sql: `DO $$ DECLARE name text; BEGIN
			FOR name IN SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'outbox'::regclass AND inhrelid <> 'outbox_default'::regclass LOOP
				EXECUTE 'DROP TABLE ' || name; END LOOP; END $$`}.test(t)
}
