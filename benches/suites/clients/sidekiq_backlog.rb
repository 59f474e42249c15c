# A job of Sidekiq, with the settings of docs/using/connect.md. As a program it is the producer that jobs/queues.py describes.
require "sidekiq"

Redis.silence_deprecations = true
redis = { url: ENV.fetch("REDIS_URL"), ssl_params: { ca_file: ENV.fetch("BENCH_CA") }, network_timeout: 10, connect_timeout: 3 }
Sidekiq.configure_server { |config| config.redis = redis }
Sidekiq.configure_client { |config| config.redis = redis }

class Work
  include Sidekiq::Worker

  def perform(number)
    sleep Float(ENV.fetch("JOB_S"))
    File.write(ENV.fetch("RUNS"), "#{number} #{Process.clock_gettime(Process::CLOCK_MONOTONIC)}\n", mode: "a")
  end
end

if $PROGRAM_NAME == __FILE__
  $stdout.sync = true
  $stdin.each_line do |line|
    command, first, stop = line.split
    if command == "add"
      Sidekiq::Client.push_bulk("class" => Work, "args" => (Integer(first)...Integer(stop)).map { |number| [number] })
      Sidekiq.redis(&:close)
    end
    puts "ok"
  end
end
