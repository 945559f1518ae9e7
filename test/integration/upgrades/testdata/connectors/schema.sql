CREATE TYPE cover AS ENUM ('hard', 'soft');
CREATE DOMAIN shelf AS integer;
CREATE TABLE loans (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(), serial bigserial, aggregatetype text NOT NULL,
    reader uuid NOT NULL, copies integer, barcode bytea NOT NULL, body jsonb DEFAULT '{"none": true}', scan bytea,
    branch varchar(20) DEFAULT 'main', remark text DEFAULT 'it''s due', renewals smallint DEFAULT -1, renewed boolean DEFAULT false,
    fee numeric(8, 2) DEFAULT 1.5, rate numeric DEFAULT 2, weight float8 DEFAULT 1, cover cover DEFAULT 'soft', shelf shelf, tags text[],
    day date, opens time(3), closes time, lent timestamp DEFAULT now(), lent0 timestamp(0), lent3 timestamp(3) NOT NULL DEFAULT CURRENT_TIMESTAMP,
    due timestamptz DEFAULT now(), due0 timestamptz(0), due3 timestamptz(3),
    utc timestamp DEFAULT (now() AT TIME ZONE 'utc'), token text DEFAULT gen_random_uuid()::text,
    epoch bigint DEFAULT extract(epoch FROM now()) * 1000, code text DEFAULT 'L-' || md5('x'),
    -- These names have a meaning in walrelay's own table, but not for Debezium.
    event_id uuid, type text, topic text, headers integer, published_at timestamptz, created_at bigint
);
