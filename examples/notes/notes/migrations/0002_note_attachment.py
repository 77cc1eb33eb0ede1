from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("notes", "0001_initial")]
    operations = [migrations.AddField("note", "attachment", models.FileField(blank=True, null=True, upload_to=""))]
