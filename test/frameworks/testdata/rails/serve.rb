require_relative "config/environment"

$stdout.sync = true
puts "service ready"
$stdin.each_line do |line|
  Thread.new(*line.split) do |id, status|
    Rails.application.executor.wrap { Order.find(id).change_status(status) }
    puts "committed #{status}"
  end
end
