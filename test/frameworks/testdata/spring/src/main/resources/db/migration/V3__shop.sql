create table orders (id text primary key, status text not null);
create table handled (id bigserial primary key, order_id text not null, status text not null);
