# Places an order and appends its event in one transaction.  ruby service.rb ORDER TOTAL
require "json"
require "pg"

order, total = ARGV
PG.connect(ENV.fetch("DATABASE_URL")).transaction do |db|
  db.exec_params("insert into orders values ($1, 'created')", [order])
  db.exec_params("insert into outbox (aggregate_type, aggregate_id, event_type, payload) values ('Order', $1, 'OrderCreated', $2)",
                 [order, JSON.generate(id: order, total: total)])
end
