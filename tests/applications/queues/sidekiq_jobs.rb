# A job of Sidekiq. As a program it adds jobs to two queues in turn. Reports as ../events.py describes.
require "sidekiq"

INTERVAL_S = 0.25

def report(*words)
  File.write(ENV.fetch("EVENTS"), "#{words.join(" ").tr("\n", " ")}\n", mode: "a")
end

class Note
  include Sidekiq::Worker

  def perform(queue, number)
    report("done", queue, number)
  end
end

if $PROGRAM_NAME == __FILE__
  %w[critical default].cycle.with_index do |queue, number|
    break if File.exist?(ENV.fetch("STOP"))

    begin
      Note.set(queue: queue).perform_async(queue, number)
      report("acknowledged", queue, number)
    rescue => error
      report("error", error.inspect)
    end
    sleep INTERVAL_S
  end
end
