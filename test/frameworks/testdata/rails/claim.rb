require_relative "config/environment"

# The executor turns the query cache on, as it does in a request or a job.
Rails.application.executor.wrap do
  connection = ApplicationRecord.connection
  ARGV.each do |event_id|
    ApplicationRecord.transaction { puts({{span "connection.uncached"}} ? "new" : "duplicate") }
  end
end
