require "logger"
require "rails"
require "active_record/railtie"

class Shop < Rails::Application
  config.root = File.expand_path("..", __dir__)
  config.eager_load = false
  {{span "config.active_record.schema_format"}}
end
