"""What becomes of the jobs of Sidekiq, Celery, huey and RQ when nodes fail."""
