require_relative "config/environment"

Order.create!(id: "1", status: "new").change_status("paid")
puts OutboxEvent.last.payload.to_json
