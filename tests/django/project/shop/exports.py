from dibs.django import app


@app.task
def export():
    return "exported"
