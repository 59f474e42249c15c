"""What becomes of the jobs of Sidekiq and Celery when nodes fail."""
