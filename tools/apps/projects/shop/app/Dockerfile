FROM python:3.15
WORKDIR /app
COPY requirements.txt .
RUN pip install -r requirements.txt
COPY . .
ENV PYTHONUNBUFFERED=1 DJANGO_SETTINGS_MODULE=proj.settings PYTHONPATH=/app
CMD ["gunicorn", "proj.wsgi", "-b", "0.0.0.0:8000", "--threads", "4"]
