-- makes: publication {{.Publication}} of {{.Table}}
--
-- walrelay reads new outbox rows from the WAL through this publication, with a logical replication slot that
-- it creates later. The publication must exist before the slot, because decoding uses the catalog as it was
-- when each row was written.
--
-- Only inserts are published, so the table needs no replica identity. If the table is partitioned, rows are
-- published under the name of the parent.

create publication {{.PublicationSQL}} for table {{.TableSQL}}
  with (publish = 'insert', publish_via_partition_root = true);
