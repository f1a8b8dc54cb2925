config.active_job.queue_adapter = :sidekiq
config.logger = Logger.new(STDOUT)
