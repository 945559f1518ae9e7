-- Tables for the examples. They also need "walrelay migrate up" and the SQL of "walrelay migrate inbox".
create table if not exists orders (id text primary key, status text not null); -- as in the guide
create table invoices (order_id text, total numeric not null); -- no unique key, so that duplicates would be visible
