CREATE TABLE loans (
    id uuid PRIMARY KEY, aggregatetype text NOT NULL, aggregateid text, payload jsonb, scan bytea,
    kind text, copies integer NOT NULL, desk integer, lent timestamp
);
